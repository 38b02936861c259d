#!/usr/bin/env bash
# Builds a container image without a registry. The image has one file with ringd, ringctl and ringwal
# (`tools/packaging/build.sh image` builds it with the same PACKAGE_PROFILE), the libraries of this machine that it
# needs, and empty directories for data.
# Usage: build.sh [NAME[:TAG]]          name of the image in the archive [default: ringd]
# Writes TARGET/packages/ringd-image.tar, for `docker load`, `podman load` and `ctr images import`. Equal programs give
# an equal image: its files have the date of SOURCE_DATE_EPOCH, or else of the last commit. PACKAGE_DIR replaces TARGET/packages.
# With PACKAGE_ARCH, as for ../build.sh, the libraries are those of Debian 12, which mmdebstrap downloads.
# Without buildah, `build.sh --context` writes a directory for `docker build DIRECTORY`.
set -euo pipefail
if [[ ${1:-} == -h || ${1:-} == --help ]]; then
    sed -n '2,/^set/{/^# /s/^# //p}' "$0"
    exit
fi
here=$(cd "$(dirname "$0")" && pwd)
cd "$here/../../.."

target=${CARGO_TARGET_DIR:-target}
profile=${PACKAGE_PROFILE:-dist}
arch=${PACKAGE_ARCH:-$(uname -m)}
platform=$(sed 's/x86_64/amd64/;s/aarch64/arm64/' <<<"$arch")
built=$target/${PACKAGE_ARCH:+$arch-unknown-linux-gnu/}${profile/#dev/debug}
native=$target/${PACKAGE_ARCH:+$(uname -m)-unknown-linux-gnu/}${profile/#dev/debug}
context=$target/image
packages=${PACKAGE_DIR:-$target/packages}
# The usual ID in images that don't run as root.
user=65532
# Directories on which volumes are mounted in images of etcd. A new volume takes the owner and the mode of its
# directory. The directories belong to group 0, because users without an entry in the image's /etc/passwd have this group.
data=(var/lib/ringd etcd-data etcd_data etcd var/lib/etcd bitnami/etcd data)

fail() {
    echo "build.sh: $*" >&2
    exit 1
}

command -v strip >/dev/null || fail "there is no strip: install binutils"
[ "${1:-}" = --context ] || command -v buildah >/dev/null ||
    fail "there is no buildah: install it (Debian: apt-get install buildah), or see build.sh --help"

tools/packaging/build.sh image
program=$built/ringd-in-one
epoch=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || echo 0)}
rm -rf "$context"
mkdir -p "$context/files/usr/local/bin" "$context/files/etc" "$packages"
(
    cd "$context/files"
    for dir in "${data[@]}"; do mkdir -p "$dir"; done
)
"${PACKAGE_ARCH:+$arch-linux-gnu-}strip" -o "$context/files/usr/local/bin/ringd" "$program"
for name in ringctl ringwal etcd etcdctl etcdutl; do ln -s ringd "$context/files/usr/local/bin/$name"; done
# The dynamic loader and the libraries, in the directories where the program looks for them.
if [ -n "${PACKAGE_ARCH:-}" ]; then
    mmdebstrap --quiet --variant=extract --architectures="$platform" --include=libc6 bookworm "$context/debian.tar"
    mkdir "$context/debian"
    tar --extract --file "$context/debian.tar" --directory "$context/debian" ./lib
    loader=$(readelf --program-headers "$program" | sed -n 's/.*interpreter: \(.*\)]/\1/p')
    install -D -m 755 "$context/debian/lib/$arch-linux-gnu/${loader##*/}" "$context/files$loader"
    readelf --dynamic "$program" | sed -n 's/.*(NEEDED).*\[\(lib.*\)]/\1/p' | while read -r library; do
        install -D -m 755 -t "$context/files/lib/$arch-linux-gnu" "$context/debian/lib/$arch-linux-gnu/$library"
    done
    rm -r "$context"/debian*
else
    ldd "$program" | grep -o '/[^ ]*\.so[^ ]*' | sort -u | while read -r library; do
        install -D -m 755 "$library" "$context/files$library"
    done
fi
echo 'hosts: files dns' >"$context/files/etc/nsswitch.conf"
printf 'root:x:0:0:root:/:/none\nringd:x:%s:%s:ringd:/var/lib/ringd:/none\n' $user $user >"$context/files/etc/passwd"
printf 'root:x:0:\nringd:x:%s:\n' $user >"$context/files/etc/group"

# Owners and times in the archive don't depend on the user and the time of the build.
pack() {
    tar --create --file "$context/rootfs.tar" --directory "$context/files" --format=gnu --sort=name --numeric-owner \
        --mtime="@$epoch" --no-recursion "$@"
}
chmod -R u=rwX,go=rX "$context/files"
(cd "$context/files" && find . -mindepth 1 -printf '%P\n' | sort) >"$context/names"
printf '%s\n' "${data[@]}" | sort >"$context/data-names"
grep -vxFf "$context/data-names" "$context/names" >"$context/other-names"
pack --owner=0 --group=0 --files-from "$context/other-names"
tar --append --file "$context/rootfs.tar" --directory "$context/files" --format=gnu --numeric-owner --mtime="@$epoch" \
    --no-recursion --owner=$user --group=0 --mode=770 --files-from "$context/data-names"
rm -rf "$context/files" "$context"/*names
{
    cat "$here/Containerfile"
    # Podman uses this profile with `--seccomp-policy=image`.
    printf "LABEL io.containers.seccomp.profile='%s'\n" "$("$native/ringd-in-one" --print-seccomp | tr -d ' \n')"
} >"$context/Containerfile"
cp "$context/Containerfile" "$context/Dockerfile"
if [ "${1:-}" = --context ]; then
    echo "$context"
    exit
fi

# A temporary image store. It leaves the user's images alone, and works on any file system.
store=$(mktemp -d)
trap 'rm -rf "$store"' EXIT
build() {
    buildah --root "$store/root" --runroot "$store/run" --storage-driver vfs "$@"
}
image=${1:-ringd}
archive=$packages/ringd-image.tar
build bud --quiet --isolation chroot --timestamp "$epoch" --identity-label=false --platform "linux/$platform" --tag "$image" \
    "$context" >/dev/null
rm -f "$archive"
build push --quiet "$image" "docker-archive:$archive:$image"
ls -l "$archive"

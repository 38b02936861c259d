#!/usr/bin/env bash
# Builds the files of a release in TARGET/packages/release (TARGET: Cargo's target directory): for x86-64 and for ARM64 an archive
# with the programs, a .deb, an .rpm and an image, and also one image for both, the chart and SHA256SUMS. Runs on either processor.
# PACKAGE_PROFILE is the Cargo profile, as for build.sh [default: dist].
set -euo pipefail
umask 022
cd "$(dirname "$0")/../.."

processors=(x86_64 aarch64)

fail() {
    echo "release.sh: $*" >&2
    exit 1
}

check_tools() {
    local pair arch programs=() packages=()
    command -v cargo >/dev/null || fail "there is no cargo: install Rust with rustup"
    command -v cargo-zigbuild >/dev/null || fail "there is no cargo-zigbuild: pip install -r tests/clients/requirements-zig.txt"
    command -v mdbook >/dev/null || fail "there is no mdbook: cargo install --locked mdbook@0.5.2"
    for arch in "${processors[@]}"; do
        [ -d "$("${RUSTC:-rustc}" --print target-libdir --target "$arch-unknown-linux-gnu")" ] ||
            fail "Rust has no standard library for $arch: rustup target add $arch-unknown-linux-gnu"
    done

    for pair in readelf:binutils x86_64-linux-gnu-strip:binutils-x86-64-linux-gnu aarch64-linux-gnu-strip:binutils-aarch64-linux-gnu \
        dpkg-deb:dpkg rpmbuild:rpm buildah:buildah mmdebstrap:mmdebstrap tar:tar gzip:gzip sha256sum:coreutils python3:python3; do
        if ! command -v "${pair%:*}" >/dev/null; then
            programs+=("${pair%:*}")
            packages+=("${pair#*:}")
        fi
    done
    [ ${#programs[@]} -eq 0 ] || fail "not installed: ${programs[*]} (Debian: apt-get install ${packages[*]})"
}

# check_version FILE KEY VALUE
check_version() {
    local file=tools/packaging/kubernetes/$1 found
    found=$(sed -n "s/^ *$2: //p" "$file")
    [ "$found" = "$3" ] || fail "ringd has version $version, but $file has '$2: $found': change it to '$2: $3'"
}

# pack ARCHIVE ARGUMENT...: runs tar so that the archive doesn't depend on the user and the time of the build.
pack() {
    tar --create --auto-compress --format=gnu --sort=name --owner=0 --group=0 --numeric-owner --mode=u=rwX,go=rX \
        --mtime="@$SOURCE_DATE_EPOCH" --file "$@"
}

# Takes the stripped programs and the documents that build.sh has prepared for the packages.
pack_programs() {
    local name suffix=tar.gz
    name=ringd-$version-linux-$PACKAGE_ARCH
    # Unoptimized programs are large, and only tested.
    if [ "${PACKAGE_PROFILE:-}" = dev ]; then suffix=tar; fi
    pack "$PACKAGE_DIR/$name.$suffix" --transform "s,^doc/ringd,doc,;s,^,$name/," LICENSE \
        --directory "$PWD/tools/packaging" ringd.{conf,service,sysusers} \
        --directory "$target/package/usr/bin" ringd ringctl ringwal ringbench \
        --directory "$target/package/usr/share" doc/ringd
}

# Docker's archives have only one processor, so the image for both is an OCI archive. It has only the tag, because containerd
# would import a name without a registry, and then fail to run the image.
join_images() (
    store=$(mktemp -d)
    trap 'rm -rf "$store"' EXIT
    buildah=(buildah --root "$store/root" --runroot "$store/run" --storage-driver vfs)

    "${buildah[@]}" manifest create both >/dev/null
    for arch in "${processors[@]}"; do
        image=$("${buildah[@]}" pull --quiet --arch "$(sed 's/x86_64/amd64/;s/aarch64/arm64/' <<<"$arch")" \
            "docker-archive:$PACKAGE_DIR/ringd-image-$version-$arch.tar")
        "${buildah[@]}" manifest add both "containers-storage:$image" >/dev/null
    done
    "${buildah[@]}" manifest push --quiet --all --format oci both "oci-archive:$PACKAGE_DIR/ringd-image-$version.oci.tar:$version"
)

if [ $# -ne 0 ]; then
    echo "usage: [PACKAGE_PROFILE=dist|release|dev] tools/packaging/release.sh" >&2
    exit 64
fi

check_tools
version=$(cargo pkgid --package ringd | sed 's/.*[#@]//')
# Cargo has read this version from Cargo.lock.
grep -qxF "version = \"$version\"" Cargo.toml ||
    fail "Cargo.lock has version $version, but Cargo.toml has another: run cargo update --workspace"
check_version chart/Chart.yaml version "$version"
check_version chart/Chart.yaml appVersion "$version"
check_version chart/values.yaml image "ringd:$version"
check_version ringd.yaml image "ringd:$version"

target=$(mkdir -p "${CARGO_TARGET_DIR:-target}" && cd "${CARGO_TARGET_DIR:-target}" && pwd)
release=$target/packages/release
# The directory gets its name at the end, so that a failed build leaves nothing that looks like a release.
export PACKAGE_DIR=$release.partial
rm -rf "$release" "$PACKAGE_DIR"

# Cargo runs before the date is set. With another date, it would rebuild the C libraries and all that uses them.
# This also builds for this machine's processor.
if [ "$(uname -m)" = aarch64 ]; then other=x86_64; else other=aarch64; fi
PACKAGE_ARCH=$other PACKAGE_COMPILE=yes tools/packaging/build.sh programs
SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH

export PACKAGE_ARCH PACKAGE_COMPILE=no
for PACKAGE_ARCH in "${processors[@]}"; do
    tools/packaging/build.sh >/dev/null
    pack_programs
    tools/packaging/container/build.sh "ringd:$version" >/dev/null
    mv "$PACKAGE_DIR/ringd-image.tar" "$PACKAGE_DIR/ringd-image-$version-$PACKAGE_ARCH.tar"
done
join_images
# The file name and the layout are those of `helm package`.
pack "$PACKAGE_DIR/ringd-$version.tgz" --transform 's,^chart,ringd,' --directory tools/packaging/kubernetes chart
(cd "$PACKAGE_DIR" && sha256sum ringd* >SHA256SUMS)

mv "$PACKAGE_DIR" "$release"
echo "$release:"
ls -l "$release"

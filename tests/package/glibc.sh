#!/usr/bin/env bash
# Runs the programs for x86-64 in a root that has only glibc 2.28, and checks what the packages declare. Needs root.
# Usage: glibc.sh RELEASE
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

fail() {
    echo "glibc test: $*" >&2
    exit 1
}

if [ "${1:-}" != --inside ]; then
    for package in "$1"/*.deb "$1"/*.rpm; do
        if [[ $package == *.deb ]]; then needs=$(dpkg-deb --field "$package" Depends); else needs=$(rpm -qp --requires "$package"); fi
        [[ $needs == *libc*'>= 2.28'* && $needs != *libgcc* ]] || fail "$package needs $needs"
    done

    root=$(mktemp -d)
    trap 'rm -rf "$root"' EXIT
    mkdir "$root"/{lib64,proc,sys}
    cp -L "${CARGO_TARGET_DIR:-$here/../../target}"/tmp/clients/glibc/x86_64-conda-linux-gnu/sysroot/lib64/{ld-linux,lib{c,m,dl,pthread,rt,util}.so.}* "$root/lib64"
    tar --extract --file "$1"/ringd-*-linux-x86_64.tar* --directory "$root" --strip-components 1
    unshare --net --pid --fork --kill-child --mount-proc="$root/proc" "$0" --inside "$root"
    exit
fi

root=$2
version=$(chroot "$root" /lib64/libc.so.6)
[[ $version == *'version 2.28'* ]] || fail "the root has another glibc: $version"

ip link set lo up
chroot "$root" /ringd >"$root/ringd.log" 2>&1 &
deadline=$((SECONDS + 90))
until curl --fail --silent --noproxy '*' --max-time 90 --output /dev/null http://127.0.0.1:2379/readyz; do
    [ $SECONDS -lt $deadline ] || fail "ringd is not ready: $(cat "$root/ringd.log")"
    sleep 0.1
done

"$here/example.sh" chroot "$root" /ringctl
chroot "$root" /ringbench put --target http://127.0.0.1:2379 --clients 4 --duration 1s >/dev/null
chroot "$root" /ringwal stat default.etcd >/dev/null
echo "ok the programs with glibc 2.28"

#!/usr/bin/env bash
# Unpacks the archive with the programs, and runs the README's example with them. Needs root. Usage: archive.sh ARCHIVE
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)

# The time limit for the start, in seconds.
patience=90

skip() {
    echo "skipped the test of the archive: $*"
    exit 0
}

fail() {
    echo "archive test: $*" >&2
    [ ! -e ringd.log ] || tail -n 50 ringd.log >&2
    exit 1
}

if [ "${1:-}" != --inside ]; then
    [ $# -eq 1 ] || fail "usage: archive.sh ARCHIVE"
    [ "$(id -u)" -eq 0 ] || skip "it needs root"
    for program in unshare curl ip; do
        command -v $program >/dev/null || skip "there is no $program"
    done
    # The default ports are free in these namespaces, and ringd ends with them.
    namespaces=(unshare --net --pid --fork --kill-child --mount-proc)
    "${namespaces[@]}" true 2>/dev/null || skip "namespaces are not permitted here"
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    tar --extract --file "$1" --directory "$scratch"
    "${namespaces[@]}" "$0" --inside "$scratch/$(basename "${1%.tar*}")"
    exit
fi

"$here/../manual/book.sh" "$2/doc/html"

cd "$2"
for file in LICENSE ringd.{conf,service,sysusers} doc/{README.md,SECURITY.md,tools/manual/src/service.md}; do
    [ -s "$file" ] || fail "there is no $file"
done
! grep -rl '^<!-- run ' doc || fail "these files have directives for the tests"
for program in ringwal ringbench; do
    ./$program --version >/dev/null || fail "$program doesn't run"
done
if [ "${PACKAGE_PROFILE:-}" != dev ]; then
    [ "$(readelf --wide --symbols ringd | grep -c 'ringd.*shell')" -gt 0 ] || fail "ringd has no function names for profiles"
fi

ip link set lo up
./ringd >ringd.log 2>&1 &
server=$!
deadline=$((SECONDS + patience))
until curl --fail --silent --noproxy '*' --max-time $patience --output /dev/null http://127.0.0.1:2379/readyz; do
    kill -0 $server 2>/dev/null || fail "ringd exited"
    [ $SECONDS -lt $deadline ] || fail "ringd is not ready"
    sleep 0.1
done
"$here/example.sh" ./ringctl || fail "the README's example failed"
echo "ok the README's example with the archive"

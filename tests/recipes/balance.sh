#!/bin/sh
# Distributes requests to the registered backends of a service in turn.
#
#   balance.sh SERVICE PATH    requests PATH from the next backend that responds, and prints the body
#
# Backends register with discovery.sh. Settings:
#   RINGCTL     the path of ringctl
#   TURN        the file with the number of earlier requests of this client
#   PATIENCE    the time after which the next backend is tried, in seconds (2)
#
# Each client counts its own turns. A request that timed out may have been executed, so send only requests that can be
# repeated.
set -eu
: "${RINGCTL:=ringctl}" "${TURN:=${TMPDIR:-.}/balance.$1.turn}" "${PATIENCE:=2}"
export ETCDCTL_API=2

turn=$(cat "$TURN" 2>/dev/null || echo 0)
echo $((turn + 1)) >"$TURN"
keys=$("$RINGCTL" ls --sort "/services/$1")
# A key may have expired since it was listed.
addresses=$(for key in $keys; do "$RINGCTL" get "$key" 2>/dev/null || true; done)
# shellcheck disable=SC2086 # addresses contain no spaces
set -- "$2" $addresses
path=$1
shift
[ $# -gt 0 ] || { echo "no backend is registered" >&2; exit 1; }
body=$(mktemp)
trap 'rm "$body"' EXIT
trap 'exit 1' HUP INT TERM
start=$((turn % $#)) tried=0
while [ "$tried" -lt $# ]; do
    # A backend that has died stays in the list until its TTL ends.
    eval "address=\${$(((start + tried) % $# + 1))}"
    # A backend can fail after it has sent a part of the body.
    if curl -sf --max-time "$PATIENCE" "http://$address$path" >"$body"; then
        cat "$body"
        exit
    fi
    tried=$((tried + 1))
done
echo "none of the $# backends responds" >&2
exit 1

#!/bin/sh
# Runs a command while holding a lock.
#
#   lock.sh NAME COMMAND...    waits for the lock, runs COMMAND, and releases the lock
#
# COMMAND gets a token in FENCING_TOKEN that increases with each new holder: the created index of the lock's key. If the
# lock is lost, COMMAND is stopped. Settings:
#   RINGCTL    the path of ringctl
#   TTL        the time after which the lock of a holder that has died is free, in seconds (9)
#
# Waiting clients aren't served in order. The command of a holder that was paused for longer than the TTL can continue
# for a third of the TTL: fenced_write.sh rejects its writes as soon as a later holder has written.
set -u
: "${RINGCTL:=ringctl}" "${TTL:=9}"
# The variable is not exported, because the command may use the other API.
v2() { ETCDCTL_API=2 "$RINGCTL" "$@"; }

key=/locks/$1
shift
holder=$(uname -n).$$.$(date +%s)

# Extends the TTL. After an error, the function tries again each second. It fails if the lock is lost: the server says
# that there is no such key (100) or that the key has another value (101), or the TTL has passed since the last success.
renew() {
    while :; do
        asked=$(date +%s)
        left=$((renewed + TTL - asked))
        # This write keeps the created index, which is the fencing token.
        answer=$(ETCDCTL_API=2 timeout "$((left > 1 ? left : 1))" \
            "$RINGCTL" set --ttl "$TTL" --swap-with-value "$holder" "$key" "$holder" 2>&1) && renewed=$asked && return
        case $answer in *' 100: '* | *' 101: '*) return 1 ;; esac
        [ "$(($(date +%s) - renewed))" -lt "$TTL" ] || return 1
        sleep 1
    done
}

# Waits for an event after INDEX. Also ends if later events were removed from the history (401), because the caller
# tries again anyway.
await() { # INDEX WATCH_ARGUMENTS...
    after=$1
    shift
    event=$(v2 watch --after-index "$after" "$@" 2>&1) && return
    case $event in *' 401: '*) ;; *) printf '%s\n' "$event" >&2; return 1 ;; esac
}

while renewed=$(date +%s) && ! answer=$(v2 -o extended mk --ttl "$TTL" "$key" "$holder" 2>&1); do
    # The error `105: Key already exists (KEY) [INDEX]` contains the index after which the watch begins.
    index=$(printf '%s\n' "$answer" | sed -n 's/.* 105: .*\[\([0-9]*\)\]$/\1/p')
    [ -n "$index" ] || { printf '%s\n' "$answer" >&2; exit 1; }
    await "$index" "$key" || exit 1
done
FENCING_TOKEN=$(printf '%s\n' "$answer" | sed -n 's/^Created-Index: //p')
export FENCING_TOKEN

# Stops COMMAND. Waits first, because a process can miss a signal that is sent immediately after its start.
stop() {
    stopping=yes
    sleep 0.1
    kill "$command" 2>/dev/null
}
stopping='' command=''
trap stop TERM INT
"$@" &
command=$!
[ -z "$stopping" ] || stop
# Stops COMMAND when the lock is lost, or when this script was killed. Without the redirection, a reader of COMMAND's
# output would also wait for the end of `sleep`.
{
    while sleep "$((TTL / 3))" && kill -0 $$ && renew; do :; done
    kill "$command"
} >/dev/null 2>&1 &
keeper=$!
wait "$command"
status=$?
# A signal ends `wait` before COMMAND has stopped. If COMMAND had already stopped, the next `wait` fails with 127.
while [ -n "$stopping" ]; do
    stopping=''
    wait "$command" 2>/dev/null
    last=$?
    [ "$last" -eq 127 ] || status=$last
done
kill "$keeper" 2>/dev/null
v2 rm --with-value "$holder" "$key" >/dev/null 2>&1
exit "$status"

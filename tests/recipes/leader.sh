#!/bin/sh
# Runs a command while this candidate is the leader.
#
#   leader.sh ELECTION CANDIDATE COMMAND...   runs COMMAND whenever CANDIDATE is the leader, until the script is stopped
#
# `ETCDCTL_API=2 ringctl get /elections/ELECTION` prints the leader.
# COMMAND gets a number in LEADER_TERM that increases with each new leader. If a leader is stopped with SIGTERM, it
# stops COMMAND first, and the next candidate follows immediately. Settings:
#   RINGCTL    the path of ringctl
#   TTL        the time after which a leader that has died is replaced, in seconds (9)
#
# A leader that was paused, or whose script was killed without its command, may continue beside its successor: use
# LEADER_TERM as a fencing token.
set -u
: "${RINGCTL:=ringctl}" "${TTL:=9}"
# The variable is not exported, because the command may use the other API.
v2() { ETCDCTL_API=2 "$RINGCTL" "$@"; }

key=/elections/$1 candidate=$2 stopping='' waiting=''
shift 2

# Stops a process. A process can miss a signal that is sent immediately after its start.
stop() { # PROCESS
    sleep 0.1
    kill "$1" 2>/dev/null
    wait "$1"
    # Another signal to this script ends `wait` before the process has stopped.
    while kill -0 "$1" 2>/dev/null; do wait "$1"; done
}

# Runs a command until it ends, or until this script gets a signal.
pause() {
    "$@" >/dev/null 2>&1 &
    waiting=$!
    [ -n "$stopping" ] || wait "$waiting"
    [ -z "$stopping" ] || stop "$waiting"
    waiting=''
}
trap 'stopping=yes; sleep 0.1; kill $waiting 2>/dev/null' TERM INT

# Extends the TTL. After an error, the function tries again each second. It fails if the candidate isn't the leader any
# more: the server says that there is no such key (100) or that the key has another value (101), or the TTL has passed
# since the last success.
renew() {
    while [ -z "$stopping" ]; do
        asked=$(date +%s)
        left=$((renewed + TTL - asked))
        answer=$(ETCDCTL_API=2 timeout "$((left > 1 ? left : 1))" \
            "$RINGCTL" set --ttl "$TTL" --swap-with-value "$candidate" "$key" "$candidate" 2>&1) && renewed=$asked && return
        case $answer in *' 100: '* | *' 101: '*) return 1 ;; esac
        [ "$(($(date +%s) - renewed))" -lt "$TTL" ] || return 1
        pause sleep 1
    done
}

while [ -z "$stopping" ]; do
    renewed=$(date +%s)
    if answer=$(v2 -o extended mk --ttl "$TTL" "$key" "$candidate" 2>&1); then
        LEADER_TERM=$(printf '%s\n' "$answer" | sed -n 's/^Created-Index: //p') "$@" &
        command=$!
        while [ -z "$stopping" ] && kill -0 "$command" 2>/dev/null; do
            pause sleep "$((TTL / 3))"
            renew || break
        done
        # COMMAND ends before the key is removed, so that the commands of two leaders don't run at the same time.
        stop "$command"
        v2 rm --with-value "$candidate" "$key" >/dev/null 2>&1
    else
        index=$(printf '%s\n' "$answer" | sed -n 's/.* 105: .*\[\([0-9]*\)\]$/\1/p')
        if [ -n "$index" ]; then
            pause env ETCDCTL_API=2 "$RINGCTL" watch --after-index "$index" "$key"
        else
            pause sleep 1
        fi
    fi
done

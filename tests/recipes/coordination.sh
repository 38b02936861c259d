#!/bin/sh
# Lets workers react to a changed setting, and wait for each other at a barrier.
#
#   coordination.sh on-change KEY COMMAND...      runs COMMAND now and after changes, with the value in VALUE
#   coordination.sh barrier NAME COUNT WORKER     ends when COUNT workers have arrived
#
# `on-change` reads the current value, so it can skip values. It doesn't run COMMAND while KEY doesn't exist.
#
# Setting:
#   RINGCTL    the path of ringctl
#
# A barrier can be used once, and counts workers that die after their arrival.
set -eu
: "${RINGCTL:=ringctl}"
# The variable is not exported, because the command may use the other API.
v2() { ETCDCTL_API=2 "$RINGCTL" "$@"; }

# Waits for an event after INDEX. Also ends if later events were removed from the history (401), because the caller
# reads the current state anyway.
await() { # INDEX WATCH_ARGUMENTS...
    after=$1
    shift
    event=$(v2 watch --after-index "$after" "$@" 2>&1) && return
    case $event in *' 401: '*) ;; *) printf '%s\n' "$event" >&2; return 1 ;; esac
}

on_change() { # KEY COMMAND...
    key=$1 seen=''
    shift
    while :; do
        # The watch begins after the index of this read, so it misses no change.
        if answer=$(v2 -o extended get "$key" 2>&1); then
            # The value follows an empty line.
            index=$(printf '%s\n' "$answer" | sed -n '/^$/q; s/^Index: //p')
            modified=$(printf '%s\n' "$answer" | sed -n '/^$/q; s/^Modified-Index: //p')
            if [ "$modified" != "$seen" ]; then
                # The key may have been deleted since the first read.
                value=$(v2 get "$key") || continue
                VALUE=$value "$@" || true
            fi
            seen=$modified
        else
            # The error `100: Key not found (KEY) [INDEX]` contains the index, too.
            index=$(printf '%s\n' "$answer" | sed -n 's/.* 100: .*\[\([0-9]*\)\]$/\1/p')
            [ -n "$index" ] || { printf '%s\n' "$answer" >&2; exit 1; }
        fi
        await "$index" "$key"
    done
}

barrier() { # NAME COUNT WORKER
    # A worker that arrives twice counts once, because it writes the same key.
    v2 set "/barriers/$1/arrived/$3" here >/dev/null
    while :; do
        # The watch begins after this index, so it also reports workers that arrive during the following read.
        index=$(v2 -o extended ls "/barriers/$1/arrived" | sed -n 's/^Index: //p')
        [ "$(v2 ls "/barriers/$1/arrived" | wc -l)" -lt "$2" ] || return 0
        await "$index" --recursive "/barriers/$1/arrived"
    done
}

case $1 in
on-change) shift && on_change "$@" ;;
barrier) shift && barrier "$@" ;;
*) echo "no such command: $1" >&2 && exit 1 ;;
esac

#!/bin/sh
# A queue of in-order keys: first in, first out. Each item goes to at most one consumer.
#
#   queue.sh push QUEUE ITEM
#   queue.sh pop QUEUE          waits for an item, removes it and prints it
#
# Setting:
#   RINGCTL    the path of ringctl
#
# A consumer that dies after it took an item loses the item.
set -eu
: "${RINGCTL:=ringctl}"
export ETCDCTL_API=2

push() { # QUEUE ITEM
    "$RINGCTL" mk --in-order "/queues/$1" -- "$2" >/dev/null
}

# Waits for an event after INDEX. Also ends if later events were removed from the history (401), because the caller
# reads the current state anyway.
await() { # INDEX WATCH_ARGUMENTS...
    after=$1
    shift
    event=$("$RINGCTL" watch --after-index "$after" "$@" 2>&1) && return
    case $event in *' 401: '*) ;; *) printf '%s\n' "$event" >&2; return 1 ;; esac
}

pop() { # QUEUE
    "$RINGCTL" mkdir "/queues/$1" 2>/dev/null || true
    while :; do
        index=$("$RINGCTL" -o extended ls "/queues/$1" | sed -n 's/^Index: //p')
        for key in $("$RINGCTL" ls --sort "/queues/$1"); do
            item=$("$RINGCTL" get "$key" 2>/dev/null) || continue
            # Several consumers can read an item, but only one can delete it and gets it.
            if "$RINGCTL" rm "$key" >/dev/null 2>&1; then
                printf '%s\n' "$item"
                return
            fi
        done
        await "$index" --recursive "/queues/$1"
    done
}

command=$1
shift
"$command" "$@"

#!/bin/sh
# Publishes messages as in-order keys with a TTL, and receives them. A message must be a single line.
#
#   pubsub.sh publish TOPIC MESSAGE
#   pubsub.sh position TOPIC             prints the current index, for a later `subscribe`
#   pubsub.sh subscribe TOPIC [INDEX]    prints all messages after INDEX, one per line. The default is the current index
#
# Settings:
#   RINGCTL    the path of ringctl
#   KEEP       the time for which messages are kept, in seconds (600)
#
# A subscriber that falls behind by more than the history (1000 events of the whole store) ends with error 401, and must
# list the topic again.
set -eu
: "${RINGCTL:=ringctl}" "${KEEP:=600}"
export ETCDCTL_API=2

publish() { # TOPIC MESSAGE
    "$RINGCTL" mk --in-order --ttl "$KEEP" "/topics/$1" -- "$2" >/dev/null
}

position() { # TOPIC
    "$RINGCTL" mkdir "/topics/$1" 2>/dev/null || true
    "$RINGCTL" -o extended ls "/topics/$1" | sed -n 's/^Index: //p'
}

subscribe() { # TOPIC [INDEX]
    # Each event has two lines: `[action] key`, and the value. Only the action `create` is a new message.
    "$RINGCTL" watch --recursive --forever --after-index "${2:-$(position "$1")}" "/topics/$1" |
        while read -r action _ && IFS= read -r message; do
            [ "$action" != '[create]' ] || printf '%s\n' "$message"
        done
    # `watch --forever` ends only after an error, such as the loss of old messages.
    return 1
}

command=$1
shift
"$command" "$@"

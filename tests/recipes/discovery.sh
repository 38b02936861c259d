#!/bin/sh
# Registers services, and writes a list of backends for haproxy.
#
#   discovery.sh register SERVICE NAME HOST:PORT    registers a backend until this command is stopped
#   discovery.sh backends SERVICE                   prints the list
#   discovery.sh follow SERVICE FILE [COMMAND...]   keeps the list in FILE up to date, and runs COMMAND after changes
#
# Settings:
#   RINGCTL              the path of ringctl
#   ETCDCTL_ENDPOINTS    one client URL
#   TTL                  the time after which a backend that has died is removed, in seconds (6)
#
# A service that dies stays in the list until its TTL ends, so use health checks in the proxy, too.
set -eu
: "${RINGCTL:=ringctl}" "${ETCDCTL_ENDPOINTS:=http://127.0.0.1:2379}" "${TTL:=6}"
# The variable is not exported, because the command may use the other API.
v2() { ETCDCTL_API=2 "$RINGCTL" "$@"; }
export ETCDCTL_ENDPOINTS

register() { # SERVICE NAME HOST:PORT
    key=/services/$1/$2
    trap 'v2 rm "$key" >/dev/null 2>&1; exit 0' TERM INT
    while :; do
        # A refresh extends the TTL without notifying watchers. It fails if the key has expired, or has another address.
        curl -sf -o /dev/null -X PUT "$ETCDCTL_ENDPOINTS/v2/keys$key" \
            -d refresh=true -d "ttl=$TTL" --data-urlencode "prevValue=$3" ||
            v2 set --ttl "$TTL" "$key" "$3" >/dev/null || true
        # Without the redirection, a reader of this script's output would also wait for the end of `sleep`.
        sleep "$((TTL / 3))" >/dev/null 2>&1 &
        wait $!
    done
}

backends() { # SERVICE
    keys=$(v2 ls --sort "/services/$1") || return
    printf 'backend %s\n' "$1"
    for key in $keys; do
        if address=$(v2 get "$key" 2>/dev/null); then
            printf '    server %s %s check\n' "${key##*/}" "$address"
        else
            # The key may have expired since it was listed (100). After other errors, the list would be incomplete.
            error=$(v2 get "$key" 2>&1) && continue
            case $error in *' 100: '*) ;; *) printf '%s\n' "$error" >&2; return 1 ;; esac
        fi
    done
}

# Waits for an event after INDEX. Also ends if later events were removed from the history (401), because the caller
# reads the current state anyway.
await() { # INDEX WATCH_ARGUMENTS...
    after=$1
    shift
    event=$(v2 watch --after-index "$after" "$@" 2>&1) && return
    case $event in *' 401: '*) ;; *) printf '%s\n' "$event" >&2; return 1 ;; esac
}

follow() { # SERVICE FILE [COMMAND...]
    service=$1 file=$2 is_changed=''
    shift 2
    v2 mkdir "/services/$service" 2>/dev/null || true
    while :; do
        # The watch begins after this index, so it also reports changes during the following read.
        index=$(v2 -o extended ls "/services/$service" | sed -n 's/^Index: //p')
        backends "$service" >"$file.new"
        if cmp -s "$file.new" "$file"; then
            rm "$file.new"
        else
            mv "$file.new" "$file"
            is_changed=yes
        fi
        # If COMMAND fails, the list isn't in use yet, so COMMAND runs again.
        if [ -n "$is_changed" ] && [ $# -gt 0 ] && ! "$@"; then
            echo "$1 has failed, and runs again in a second" >&2
            sleep 1
            continue
        fi
        is_changed=''
        await "$index" --recursive "/services/$service"
    done
}

command=$1
shift
"$command" "$@"

#!/bin/sh
# Starts three ringd members on this machine, as etcd's Procfile does, and stops them with Ctrl-C.
#
#   tools/local-cluster.sh [FLAGS FOR EVERY MEMBER]
#
# Clients: 127.0.0.1:2379, 22379, 32379; peers: 2380, 22380, 32380. Each log line begins with the member's name.
# Variables:
#   RINGD_LOCAL_DIR    directory for data and logs [default: local-cluster]
#   RINGD              path of ringd [default: the script builds ringd with --release]
set -eu
case ${1:-} in -h | --help) sed -n '2,/^set/{/^#/{s/^# \{0,1\}//;p;};}' "$0" && exit ;; esac

say() {
    echo "local-cluster: $*"
}

root=$(cd "$(dirname "$0")/.." && pwd)
data=${RINGD_LOCAL_DIR:-local-cluster}
program=${RINGD:-}
if [ -z "$program" ]; then
    say "building ringd, which takes minutes the first time"
    (cd "$root" && cargo build --release --bin ringd)
    program=$(cd "$root" && cd "${CARGO_TARGET_DIR:-${CARGO_BUILD_TARGET_DIR:-target}}" && pwd)/release/ringd
fi

members='infra1:2379:2380 infra2:22379:22380 infra3:32379:32380'
cluster=infra1=http://127.0.0.1:2380,infra2=http://127.0.0.1:22380,infra3=http://127.0.0.1:32380
mkdir -p "$data"
say "starting infra1, infra2 and infra3; data and logs are in $data"

pids=
stop() {
    trap - INT TERM EXIT
    for pid in $pids; do kill "$pid" 2>/dev/null || true; done
    wait
}
trap stop INT TERM EXIT

for member in $members; do
    IFS=: read -r name client peer <<END
$member
END
    log=$data/$name.log
    : >"$log"
    "$program" --name "$name" --data-dir "$data/$name" \
        --listen-client-urls "http://127.0.0.1:$client" --advertise-client-urls "http://127.0.0.1:$client" \
        --listen-peer-urls "http://127.0.0.1:$peer" --initial-advertise-peer-urls "http://127.0.0.1:$peer" \
        --initial-cluster "$cluster" --initial-cluster-token local-cluster --initial-cluster-state new \
        "$@" >>"$log" 2>&1 &
    pids="$pids $!"
    tail -n +1 -f "$log" | sed "s/^/$name | /" &
    pids="$pids $!"
done

# Reports when all members serve clients.
(
    for name in infra1 infra2 infra3; do
        until grep -q 'ready to serve client requests' "$data/$name.log"; do sleep 0.2; done
    done
    say "clients are served on http://127.0.0.1:2379, :22379 and :32379; Ctrl-C stops them"
) &
pids="$pids $!"
wait

#!/bin/sh
# The same as leader.sh, with the v3 API.
#
#   v3_leader.sh ELECTION CANDIDATE COMMAND...          runs COMMAND whenever CANDIDATE leads, until the script is
#                                                       stopped
#   ETCDCTL_API=3 ringctl elect -l elections/ELECTION   prints the leader, and each new one
#
# COMMAND gets a number in LEADER_TERM that increases with each new leader. If a leader is stopped with SIGTERM, it
# stops COMMAND first, and the next candidate follows immediately. Settings:
#   RINGCTL    the path of ringctl
#   TTL        the time after which a leader that has died is replaced, in seconds (9)
#
# A leader that was paused may continue beside its successor: write with v3_fenced_put.sh.
set -u
: "${RINGCTL:=ringctl}" "${TTL:=9}"
export ETCDCTL_API=3

election=elections/$1 candidate=$2
shift 2
# Lets ringctl stop COMMAND and resign. Waits first, because a process can miss a signal that is sent immediately after
# its start.
stop() {
    # Before the first campaign, `$!` has no value.
    set +u
    sleep 0.1
    kill $! 2>/dev/null
    wait $!
    # Another signal to this script ends `wait` early.
    while kill -0 $! 2>/dev/null; do wait $!; done
    exit 0
}
trap stop TERM INT
while :; do
    "$RINGCTL" elect --ttl "$TTL" "$election" "$candidate" -- \
        sh -c 'LEADER_TERM=$ETCD_LOCK_REV exec "$@"' sh "$@" &
    wait $! || sleep 1
done

#!/bin/sh
# The same as lock.sh, with the v3 API. Waiting clients get the lock in the order of their requests.
#
#   v3_lock.sh NAME COMMAND...    waits for the lock, runs COMMAND, and releases the lock
#
# COMMAND gets a token in FENCING_TOKEN that increases with each new holder, and the key of the lock in ETCD_LOCK_KEY.
# Unlike in lock.sh, COMMAND continues if the lock is lost. Settings:
#   RINGCTL    the path of ringctl
#   TTL        the time after which the lock of a holder that has died is free, in seconds (9)
set -u
: "${RINGCTL:=ringctl}" "${TTL:=9}"
export ETCDCTL_API=3

name=$1
shift
exec "$RINGCTL" lock --ttl "$TTL" "locks/$name" -- sh -c 'FENCING_TOKEN=$ETCD_LOCK_REV exec "$@"' sh "$@"

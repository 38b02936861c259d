#!/usr/bin/env bash
# Runs the commands of the manual's section "One host" (service.md), and then tests restarts, crashes, hangs, limits, TLS, an
# upgrade, a removal and a purge. It changes the machine, so service.py runs it in a guest, beside the .deb and the two pages.
set -euo pipefail

# The time limit of each wait, in seconds. It includes the 30 s of the watchdog and the 10 s of RestartSec.
patience=120

fail() {
    echo "systemd test: $*" >&2
    exit 1
}

[ -e /srv/service.md ] || fail "run service.py instead"

trap 'code=$?; [ $code -eq 0 ] || { echo "systemd test failed ($code) at line $LINENO"; journalctl -u ringd --no-pager | tail -n 40; }' EXIT
cd /srv
mkdir -p target/packages
cp ringd_*.deb target/packages/
# The manual opens the settings in an editor. The test doesn't change them.
printf '#!/bin/sh\ntest -w "$1"\n' >/usr/bin/editor
chmod 755 /usr/bin/editor

ok() {
    echo "ok: $*"
}

# Waits until a command succeeds.
eventually() {
    local begun=$SECONDS
    until "$@" >/dev/null 2>&1; do
        [ $((SECONDS - begun)) -lt $patience ] || fail "timed out waiting for: $*"
        sleep 0.2
    done
}

show() {
    systemctl show ringd --value -p "$1"
}

is() {
    local found
    found=$(show "$1")
    [ "$found" = "$2" ] || fail "$1 is '$found', not '$2'"
}

becomes() {
    eventually test_show "$1" "$2"
}

test_show() {
    [ "$(show "$1")" = "$2" ]
}

# Checks the value that a command of the manual has written.
kept() {
    local found
    found=$(ETCDCTL_API=3 ringctl get --print-value-only /message)
    [ "$found" = hello ] || fail "/message is '$found'"
}

log_says() {
    eventually log_has "$1"
}

log_has() {
    journalctl --sync
    journalctl -u ringd --no-pager -o cat | grep -qF -- "$1"
}

setting() {
    sed -i "/^$1=/d" /etc/ringd/ringd.conf
    echo "$1=$2" >>/etc/ringd/ringd.conf
}

systemctl --version | head -n 1
uname -sr

# The commands of the manual. The first one, which builds the package, has run before.
lines=$(sed -n '/^## One host/,/^## /p' service.md | sed -n '/^```sh$/,/^```$/p' | sed '/^```/d')
[[ $lines == tools/packaging/build.sh* ]] || fail "the manual begins differently: $lines"
while read -r line; do
    echo "\$ $line"
    sh -ec "$line" || fail "a command of the manual ended with $?: $line"
    case $line in
    *"dpkg -i"*)
        ! systemctl -q is-enabled ringd || fail "the installation enabled the service"
        ! systemctl -q is-active ringd || fail "the installation started the service"
        ;;
    *"enable --now"*)
        # systemctl returns when ringd serves clients.
        curl -fsS -o /dev/null http://127.0.0.1:2379/readyz || fail "not ready after systemctl has returned"
        is ActiveState active
        is SubState running
        ;;
    esac
done < <(sed 1d <<<"$lines")
kept
ok "the commands of the manual"

is Type notify
is StatusText "serving clients"
is LimitMEMLOCK 8388608
is LimitNOFILE 65536
is WatchdogUSec 30s
is UnitFileState enabled
pid=$(show MainPID)
[ "$(stat -c %U /proc/"$pid")" = ringd ] || fail "the service has the wrong user"
grep -q '^Max locked memory *8388608 *8388608' /proc/"$pid"/limits || fail "$(cat /proc/"$pid"/limits)"
grep -q '^Max open files *65536 *65536' /proc/"$pid"/limits || fail "$(cat /proc/"$pid"/limits)"
grep -q '^Seccomp:\s*2' /proc/"$pid"/status || fail "system calls are not filtered"
grep -q '^CapEff:\s*0*$' /proc/"$pid"/status || fail "the service has capabilities"
is UMask 0077
is ProtectProc invisible
is ProcSubset pid
is RemoveIPC yes
curl -fsS http://127.0.0.1:2379/metrics | grep '^process_resident_memory_bytes [1-9]' >/dev/null || fail "the service can not read its own memory use"
log_says "ready to serve client requests"
ok "type, limits, user, filter, journal"

systemctl restart ringd
kept
[ "$(show MainPID)" != "$pid" ] || fail "the restart kept the process"
ok "a restart keeps data"

kill -9 "$(show MainPID)"
becomes NRestarts 1
becomes ActiveState active
kept
ok "a killed service is restarted"

kill -STOP "$(show MainPID)"
log_says "Watchdog timeout"
becomes NRestarts 2
becomes ActiveState active
kept
ok "a hanging service is restarted by the watchdog"

systemctl stop ringd
is ActiveState inactive
# Like etcd, ringd ends itself with the signal that it received. systemd considers that a success.
is Result success
is ExecMainStatus 15
log_says "stopped"
systemctl start ringd
# Without systemctl, systemd learns about the stop only from the process.
kill -TERM "$(show MainPID)"
becomes ActiveState inactive
is Result success
is StatusText stopping
systemctl start ringd
kept
ok "a stop says STOPPING and is a success"

cp /etc/ringd/ringd.conf /srv/ringd.conf.kept
systemctl stop ringd
setting ETCD_DATA_DIR /var/lib/ringd/waiting.etcd
setting ETCD_INITIAL_CLUSTER default=http://127.0.0.1:2380,other=http://127.0.0.1:12380
systemctl --no-block start ringd
becomes StatusText "waiting for the cluster"
sleep 3
is ActiveState activating
curl -sS -o /dev/null http://127.0.0.1:2379/version || fail "a waiting service does not respond to /version"
systemctl stop ringd
cp /srv/ringd.conf.kept /etc/ringd/ringd.conf
ok "a service that waits for its cluster is not ready"

mkdir -p /etc/systemd/system/ringd.service.d
printf '[Service]\nExecStartPre=/usr/bin/ringd --check-config\n' >/etc/systemd/system/ringd.service.d/check.conf
systemctl daemon-reload
setting ETCD_HEARTBEAT_INTERVAL abc
! systemctl start ringd 2>/dev/null || fail "the service started with an invalid setting"
is Result exit-code
systemctl stop ringd
cp /srv/ringd.conf.kept /etc/ringd/ringd.conf
systemctl start ringd
kept
rm -r /etc/systemd/system/ringd.service.d
systemctl daemon-reload
ok "--check-config as ExecStartPre"

# The first block of "Secure a member" in the manual creates certificates.
mkdir /etc/ringd/tls
secure=$(sed -n '/^## Secure a member/,/^## /p' tls.md | sed -n '/^```sh$/,/^```$/{/^```$/q;/^```/d;p}')
script=$(sed -n '/^cat > ringd-ca/,/^chmod/p' secure-cluster.md)
(cd /etc/ringd/tls && sh -ec "$script" && sh -ec "$secure" 2>/dev/null)
chown -R ringd: /etc/ringd/tls
setting ETCD_LISTEN_CLIENT_URLS https://127.0.0.1:2379
setting ETCD_ADVERTISE_CLIENT_URLS https://127.0.0.1:2379
setting ETCD_CERT_FILE /etc/ringd/tls/server.crt
setting ETCD_KEY_FILE /etc/ringd/tls/server.key
setting ETCD_CLIENT_CERT_AUTH true
setting ETCD_TRUSTED_CA_FILE /etc/ringd/tls/ca.crt
setting ETCD_CLIENT_CRL_FILE /etc/ringd/tls/crl.pem
setting ETCD_ENABLE_PPROF true
setting ETCD_LOG_OUTPUTS systemd/journal
systemctl restart ringd
(
    cd /etc/ringd/tls
    export ETCDCTL_ENDPOINTS=https://127.0.0.1:2379
    export ETCDCTL_API=3 ETCDCTL_CERT=client.crt ETCDCTL_KEY=client.key ETCDCTL_CACERT=ca.crt
    kept
    ringctl endpoint health | cat
    curl -fsS --cacert ca.crt --cert client.crt --key client.key -o /srv/profile \
        'https://127.0.0.1:2379/debug/pprof/profile?seconds=1'
    [ -s /srv/profile ]
    ! curl -fsS --cacert ca.crt https://127.0.0.1:2379/version 2>/dev/null || fail "a client without a certificate was accepted"
)
log_says 'rejected connection from'
journalctl -u ringd --no-pager -o json -p warning | grep -q 'rejected connection' || fail "the journal has no priorities"
cp /srv/ringd.conf.kept /etc/ringd/ringd.conf
systemctl restart ringd
kept
ok "TLS, profiles and the journal work with the restrictions of the unit"

pid=$(show MainPID)
echo '# a setting of the administrator' >>/etc/ringd/ringd.conf
dpkg -i target/packages/ringd_*.deb
is ActiveState active
[ "$(show MainPID)" != "$pid" ] || fail "the upgrade left the old program running"
grep -q 'of the administrator' /etc/ringd/ringd.conf || fail "the upgrade lost the settings"
kept
ok "an upgrade restarts the service, and keeps data and settings"

dpkg --remove ringd
! systemctl -q is-active ringd || fail "the removed service is active"
! pgrep -x ringd >/dev/null || fail "the process of the removed service runs"
[ -d /var/lib/ringd/default.etcd/member ] || fail "the removal lost the data"
asked=$(echo no | DEBIAN_FRONTEND=teletype dpkg --purge ringd 2>&1)
echo "$asked"
grep -q 'Remove the data in /var/lib/ringd?' <<<"$asked" || fail "the purge does not ask"
[ -d /var/lib/ringd/default.etcd/member ] || fail "the purge deleted the data after a no"
dpkg -i target/packages/ringd_*.deb
systemctl start ringd
kept
asked=$(echo yes | DEBIAN_FRONTEND=teletype dpkg --purge ringd 2>&1)
grep -q 'Remove the data in /var/lib/ringd?' <<<"$asked" || fail "the purge does not ask: $asked"
[ ! -e /var/lib/ringd ] || fail "the purge kept the data after a yes"
! pgrep -x ringd >/dev/null || fail "the process of the purged service runs"
ok "a purge asks whether to delete the data"

echo "all tests with systemd passed"

#!/usr/bin/env bash
# Installs, runs, upgrades, removes and purges the .deb, and then the .rpm if rpm is installed. dpkg and rpm run in an
# overlay of this machine's file system, so the machine doesn't change. service.py tests the service with systemd.
# Needs root, dpkg, and permission to mount. Usage: run.sh DIRECTORY_WITH_THE_PACKAGES
set -euo pipefail

skip() {
    echo "skipped the package test: $*"
    exit 0
}

# The time limit for a start, in seconds.
patience=60

if [ "${1:-}" != --inside ]; then
    [ "$(id -u)" -eq 0 ] || skip "it needs root"
    for program in dpkg unshare mount chroot curl ip; do
        command -v $program >/dev/null || skip "there is no $program"
    done
    packages=$(cd "$1" && pwd)
    ls "$packages"/ringd_*_"$(dpkg --print-architecture)".deb "$packages"/ringd-*."$(uname -m)".rpm >/dev/null
    scratch=$(mktemp -d)
    trap 'rm -rf "$scratch"' EXIT
    mkdir "$scratch/store" "$scratch/root" "$scratch/packages"
    cp "$packages"/ringd_*_"$(dpkg --print-architecture)".deb "$packages"/ringd-*."$(uname -m)".rpm "$scratch/packages/"
    # All mounts and processes end with these namespaces.
    unshare --mount --net --pid --fork --kill-child true 2>/dev/null || skip "namespaces are not permitted here"
    unshare --mount --net --pid --fork --kill-child "$0" --inside "$scratch"
    exit
fi

scratch=$2
mount -t tmpfs store "$scratch/store"
mkdir "$scratch/store/upper" "$scratch/store/work"
root=$scratch/root
mount -t overlay overlay -o "lowerdir=/,upperdir=$scratch/store/upper,workdir=$scratch/store/work" "$root" 2>/dev/null ||
    skip "overlays are not permitted here"
ip link set lo up
mount -t proc proc "$root/proc"
mount --bind /dev "$root/dev"
mount -t tmpfs run "$root/run"
mount -t tmpfs tmp "$root/tmp"
mkdir "$root/tmp/packages"
cp "$scratch"/packages/* "$root/tmp/packages/"
# Otherwise each call of dpkg would update the index of all manual pages.
rm -f "$root/var/lib/man-db/auto-update"

inside() {
    chroot "$root" env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive "$@"
}

# The packaged client with time limits for a busy machine.
ctl() {
    inside ringctl --timeout 60s --total-timeout 120s "$@"
}

fail() {
    echo "package test: $*" >&2
    [ ! -e "$root/tmp/ringd.log" ] || tail -n 50 "$root/tmp/ringd.log" >&2
    exit 1
}

# Starts ringd with the user, the environment file and the LimitMEMLOCK of the systemd unit, and waits until it is
# ready.
start() {
    (
        set -a
        # shellcheck disable=SC1091
        . "$root/etc/ringd/ringd.conf"
        set +a
        cd "$root"
        ulimit -l 8192
        exec chroot --userspec=ringd:ringd "$root" /usr/bin/ringd
    ) >"$root/tmp/ringd.log" 2>&1 &
    server=$!
    local begun=$SECONDS
    until curl -fsS -o /dev/null http://127.0.0.1:2379/readyz 2>/dev/null; do
        kill -0 $server 2>/dev/null || fail "ringd exited"
        [ $((SECONDS - begun)) -lt $patience ] || fail "ringd is not ready"
        sleep 0.1
    done
}

stop() {
    kill -TERM $server
    wait $server || true
}

expect() {
    local what=$1 found
    shift
    found=$("$@") || fail "$* ended with $?"
    [ "$found" = "$what" ] || fail "$* said '$found', not '$what'"
}

readme_example() {
    "$(dirname "$0")/example.sh" chroot "$root" /usr/bin/ringctl || fail "the README's example failed with the $1"
    echo "ok the README's example with the $1"
}

install_deb() {
    inside sh -c 'dpkg --force-depends -i /tmp/packages/ringd_*.deb' || fail "dpkg -i failed"
}

data=/var/lib/ringd
rm -rf "${root:?}$data"

install_deb
expect "ringd" inside stat -c %U $data
expect "700" inside stat -c %a $data
expect "600" inside stat -c %a /etc/ringd/ringd.conf
# This lists the package and not the installed files, because dpkg may be configured to omit documentation.
packed=$(inside sh -c 'dpkg-deb -c /tmp/packages/ringd_*.deb')
for file in /usr/bin/{ringd,ringctl,ringwal,ringbench} /etc/ringd/ringd.conf /usr/share/man/man1/ring{d,ctl,wal,bench}.1.gz \
    /usr/share/ringd/monitoring/{alerts.yml,dashboard.json} \
    /usr/share/bash-completion/completions/ring{d,ctl} /usr/share/doc/ringd/{copyright,README.md,html/index.html,tools/manual/src/operating.md} ringd.service; do
    grep -q "$file\$" <<<"$packed" || fail "there is no $file: $packed"
done
! grep -q ringsim <<<"$packed" || fail "the package contains the simulator"
inside dpkg-query -W -f '${Conffiles}' ringd | grep -q /etc/ringd/ringd.conf || fail "the settings are not a conffile"
if inside sh -c 'command -v systemd-analyze' >/dev/null; then
    unit=$(inside dpkg -L ringd | grep 'ringd\.service$')
    # The manual pages may not be installed.
    inside systemd-analyze verify --man=no "$unit" || fail "systemd refuses the unit"
fi

start
readme_example .deb
expect "value" ctl set /kept value
expect "value" ctl get /kept
ctl cluster-health | grep -q 'cluster is healthy' || fail "not healthy"
stop
inside ringwal stat $data/default.etcd >/dev/null || fail "ringwal stat failed"

echo '# a setting of the administrator' >>"$root/etc/ringd/ringd.conf"
install_deb
grep -q 'of the administrator' "$root/etc/ringd/ringd.conf" || fail "the upgrade lost the settings"
start
expect "value" ctl get /kept
stop

inside dpkg --remove ringd
[ -e "$root/etc/ringd/ringd.conf" ] || fail "the removal lost the settings"
[ ! -e "$root/usr/bin/ringd" ] || fail "the removal left the program"
[ -d "$root$data/default.etcd/member" ] || fail "the removal lost the data"

inside dpkg --purge ringd
[ ! -e "$root/etc/ringd/ringd.conf" ] || fail "the purge left the settings"
[ -d "$root$data/default.etcd/member" ] || fail "the purge deleted the data without a confirmation"

install_deb
start
expect "value" ctl get /kept
stop
inside env RINGD_PURGE_DATA=yes dpkg --purge ringd
[ ! -e "$root$data" ] || fail "the confirmed purge left the data"
echo "the .deb was installed, run, upgraded and removed, and kept the data"

inside sh -c 'command -v rpm' >/dev/null || skip "there is no rpm for the .rpm"
# rpm's database doesn't contain Debian's packages, hence --nodeps.
run_rpm() {
    inside rpm --dbpath /tmp/rpm "$@" || fail "rpm $* failed"
}
rpm=/tmp/packages/$(basename "$scratch"/packages/ringd-*.rpm)
run_rpm -i --force-debian --nodeps "$rpm"
expect "ringd" inside stat -c %U $data
expect "700" inside stat -c %a $data
expect "600" inside stat -c %a /etc/ringd/ringd.conf
packed=$(run_rpm -ql ringd)
for file in /usr/bin/{ringd,ringctl,ringwal,ringbench} /etc/ringd/ringd.conf /usr/share/man/man1/ring{d,ctl,wal,bench}.1.gz \
    /usr/share/ringd/monitoring/{alerts.yml,dashboard.json} \
    /usr/share/bash-completion/completions/ring{d,ctl} /usr/share/doc/ringd/{LICENSE,README.md,html/index.html,tools/manual/src/operating.md} \
    /usr/lib/systemd/system/ringd.service /usr/lib/{sysusers,tmpfiles}.d/ringd.conf; do
    grep -qx "$file" <<<"$packed" || fail "there is no $file: $packed"
done
! grep -q ringsim <<<"$packed" || fail "the package contains the simulator"
expect "/etc/ringd/ringd.conf" run_rpm -q --configfiles ringd
start
readme_example .rpm
expect "value" ctl set /kept value
inside ringbench put --target http://127.0.0.1:2379 --clients 4 --duration 1s >/dev/null || fail "ringbench failed"
stop
inside ringwal stat $data/default.etcd >/dev/null || fail "ringwal stat failed"
echo '# a setting of the administrator' >>"$root/etc/ringd/ringd.conf"
run_rpm -U --force-debian --nodeps --force "$rpm"
grep -q 'of the administrator' "$root/etc/ringd/ringd.conf" || fail "the upgrade lost the settings"
start
expect "value" ctl get /kept
stop
run_rpm -e --nodeps ringd
[ ! -e "$root/usr/bin/ringd" ] || fail "the removal left the program"
[ -e "$root/etc/ringd/ringd.conf.rpmsave" ] || fail "the removal lost the settings"
[ -d "$root$data/default.etcd/member" ] || fail "the removal lost the data"
echo "the .rpm was installed, run, upgraded and removed, and kept the data"

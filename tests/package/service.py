#!/usr/bin/env python3
"""Tests the .deb under systemd and cgroup v2: what ringd concludes about the machine, and all that `systemd.sh` tests.

Usage: service.py RELEASE debian-11|debian-12"""

import re
import signal
import sys
import tempfile
from pathlib import Path

from guests import ROOT, Guest, only, wait_for

DROP_IN = "/etc/systemd/system/ringd.service.d/test.conf"
# Uses the log, snapshots, the archive, the history, both APIs and the profiler.
WORK = """export ETCDCTL_API=3 ETCDCTL_COMMAND_TIMEOUT=10m
curl -fsS -o /dev/null -X PUT "http://127.0.0.1:2379/v2/keys/load/[1-300]?value=$(printf %02000d 0)" >/dev/null
for value in 1 2; do ringctl put key $value; done
ringctl log key; ringctl show key --at rev:2
ringctl compaction 3; ringctl defrag; ringctl endpoint hashkv
ringctl snapshot save /tmp/saved.db
for path in /ui/ /metrics '/debug/pprof/profile?seconds=1'; do curl -fsS -o /dev/null "http://127.0.0.1:2379$path"; done
"""
# System calls that a sandbox may forbid, and the warning about each.
FALLBACKS = {
    "io_uring_setup": "no io_uring here",
    "sysinfo": "cannot determine the size of the memory",
    "sched_setscheduler": "cannot use SCHED_BATCH",
}


def restart_with(guest, lines):
    """Restarts the service with further lines in its unit."""
    guest.write(DROP_IN, f"[Service]\n{lines}\n")
    guest.run("systemctl daemon-reload && systemctl restart ringd")


def memory_mib(guest):
    return int(re.findall(r"may use (\d+) MiB", guest.log("ringd"))[-1])


def warnings(guest):
    return [line for line in guest.log("ringd").splitlines() if re.search(r"\b(WARN|ERROR)\b", line)]


def knows_the_machine(guest):
    assert guest.run("stat --file-system --format %T /sys/fs/cgroup") == "cgroup2fs"
    guest.run("systemctl start ringd")
    assert memory_mib(guest) == int(guest.run("awk '/^MemTotal/ { print $2 }' /proc/meminfo")) >> 10, guest.log("ringd")
    assert "direct I/O through io_uring" in guest.log("ringd"), guest.log("ringd")
    assert not warnings(guest), warnings(guest)

    guest.run("systemctl set-property --runtime ringd MemoryMax=300M")
    wait_for("the new limit", lambda: memory_mib(guest) == 300)
    guest.run("systemctl restart ringd")
    assert memory_mib(guest) == 300, guest.log("ringd")
    guest.run("systemctl set-property --runtime ringd MemoryMax=infinity")
    print("ok the memory, its limit and io_uring")


def works_on_its_own_disk_within_the_filter(guest):
    guest.run("mount /dev/vdc /mnt")
    settings = ["ETCD_DATA_DIR=/mnt/data", "RINGD_ARCHIVE_DIR=/var/tmp/archive", "ETCD_SNAPSHOT_COUNT=100", "ETCD_ENABLE_PPROF=true"]
    guest.run(f"printf '%s\\n' {' '.join(settings)} >>/etc/ringd/ringd.conf")
    assert guest.attempt("systemctl restart ringd")[0] != 0
    assert "Give /mnt/data to the user of ringd" in guest.run("journalctl --sync && journalctl --unit ringd")

    # Without an error number, a rejected call ends the process.
    guest.run("chown -R ringd: /mnt")
    guest.write(DROP_IN, "[Service]\nSystemCallErrorNumber=\nRestart=no\nSystemCallFilter=~sysinfo\n")
    assert guest.attempt("systemctl daemon-reload && systemctl restart ringd")[0] != 0
    assert guest.show("ringd", "ExecMainStatus") == str(signal.SIGSYS.value)

    restart_with(guest, "SystemCallErrorNumber=\nRestart=no")
    guest.run(WORK)
    wait_for("a snapshot in the archive", lambda: guest.run("find /var/tmp/archive -name '*.snap'"))
    guest.run("systemctl stop ringd && ringwal verify /mnt/data")
    assert guest.show("ringd", "Result") == "success"
    print("ok a disk of its own, and no rejected system call")


def names_the_line_for_a_stricter_unit(guest):
    guest.write(DROP_IN, "[Service]\nProtectSystem=strict\n")
    assert guest.attempt("systemctl daemon-reload && systemctl start ringd")[0] != 0
    line = re.findall(r"add `(.*?)` to \[Service]", guest.run("journalctl --sync && journalctl --unit ringd"))[-1]
    restart_with(guest, f"ProtectSystem=strict\n{line}")
    print(f"ok a stricter unit works with {line}")


def warns_once_of_each_fallback(guest):
    restart_with(guest, f"SystemCallFilter=~{' '.join(FALLBACKS)}")
    guest.run("export ETCDCTL_API=3; ringctl put key 3 && ringctl --command-timeout 10m log key")
    logged = warnings(guest)
    for warning in FALLBACKS.values():
        assert sum(warning in line for line in logged) == 1, logged
    print("ok one warning for each fallback")


def main(release, system):
    files = [only(release, "ringd_*_amd64.deb"), Path(__file__).with_name("systemd.sh")]
    files += [ROOT / "tools/manual/src" / page for page in ["secure-cluster.md", "service.md", "tls.md"]]
    with tempfile.TemporaryDirectory() as scratch, Guest(system, Path(scratch), files) as guest:
        # Debian 12 starts etcd on the same ports.
        guest.attempt("systemctl disable --now etcd containerd")
        print(guest.run("systemd.sh"))

        guest.run("dpkg -i ringd_*.deb")
        knows_the_machine(guest)
        works_on_its_own_disk_within_the_filter(guest)
        names_the_line_for_a_stricter_unit(guest)
        warns_once_of_each_fallback(guest)


if __name__ == "__main__":
    main(*sys.argv[1:])

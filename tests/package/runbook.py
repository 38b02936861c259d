#!/usr/bin/env python3
"""Runs the manual's commands for the replacement of Debian's etcd under systemd, as a user with sudo. Usage: runbook.py RELEASE"""

import json
import sys
import tempfile
from pathlib import Path

from guests import Guest, blocks, only

SETTINGS = """ETCD_NAME="infra1"
ETCD_LISTEN_CLIENT_URLS="http://127.0.0.1:12379"
ETCD_ADVERTISE_CLIENT_URLS="http://127.0.0.1:12379"
ETCD_INITIAL_CLUSTER_TOKEN="two words"
DAEMON_ARGS="--enable-v2 --quota-backend-bytes 123456789"
"""
ETCDCTL = "ETCDCTL_API=3 ringctl --endpoints http://127.0.0.1:12379 --command-timeout 10m"


class Host:
    """The guest, and the keys that it must have."""

    def __init__(self, guest):
        self.guest, self.keys = guest, []

    def type(self, commands):
        self.guest.write("/tmp/typed", commands)
        return self.guest.run("cd /tmp && runuser -u operator1 -- bash -e -o pipefail /tmp/typed")

    def expect(self, step, unit, program):
        """Checks which program serves, and that it has all keys. Adds another key."""
        assert self.guest.run(f"readlink /proc/{self.guest.show(unit, 'MainPID')}/exe") == f"/usr/bin/{program}"
        found = self.guest.run(f"{ETCDCTL} get --prefix --keys-only step").split()
        assert found == self.keys, (step, found, self.keys)
        assert json.loads(self.guest.run("curl -fsS http://127.0.0.1:12379/v2/keys/old"))["node"]["value"] == "kept"

        self.keys.append(f"step{len(self.keys):02}")
        self.guest.run(f"{ETCDCTL} put {self.keys[-1]} value")
        print(f"ok {step}")

    def upgrade(self, unit):
        before = self.guest.show(unit, "MainPID")
        self.guest.run("dpkg -i ringd_*.deb")
        assert self.guest.show(unit, "MainPID") != before, "the upgrade left the old program running"
        self.expect(f"an upgrade restarts {unit}.service", unit, "ringd")


def main(release):
    check, replace, go_back = blocks("etcd.md", "systemd", "sh")
    move, purge = blocks("etcd.md", "Move to ringd.service", "sh")

    with tempfile.TemporaryDirectory() as scratch:
        guest = Guest("debian-12", Path(scratch), [only(release, "ringd_*_amd64.deb")])
        host = Host(guest)
        with guest:
            guest.run("systemctl disable --now containerd && systemctl stop etcd && rm -r /var/lib/etcd/default")
            guest.run("useradd operator1 && echo 'operator1 ALL=(ALL) NOPASSWD: ALL' >>/etc/sudoers")
            guest.write("/etc/default/etcd", SETTINGS)
            guest.run("systemctl start etcd && curl -fsS -X PUT http://127.0.0.1:12379/v2/keys/old -d value=kept")
            guest.run("dpkg -i ringd_*.deb")
            host.expect("the package leaves etcd alone", "etcd", "etcd")

            report = host.type(check)
            for text in ["--name=infra1", "=123456789", "/var/lib/etcd/default", "etcd's directory:", "the configuration is good"]:
                assert text in report, report

            host.type(replace)
            host.expect("ringd replaces etcd", "etcd", "ringd")
            host.upgrade("etcd")
            host.type(go_back)
            host.expect("etcd is back", "etcd", "etcd")
            host.type(replace)
            guest.run(f"{ETCDCTL} takeover --yes")
            host.expect("ringd has taken over", "etcd", "ringd")

            host.type(move)
            host.expect("the member runs as ringd.service", "ringd", "ringd")
            host.type(f"echo y | {{ {purge}\n}}")
            assert guest.attempt("test -e /var/lib/etcd || id etcd")[0] != 0, "etcd's package is still there"
            host.expect("etcd's package is purged", "ringd", "ringd")
            host.upgrade("ringd")
            guest.run("sync")

        with guest:
            host.expect("the member starts with the machine", "ringd", "ringd")
            assert "etcd_server_quota_backend_bytes 123456789" in guest.run("curl -fsS http://127.0.0.1:12379/metrics")


if __name__ == "__main__":
    main(*sys.argv[1:])

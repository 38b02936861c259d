#!/usr/bin/env python3
"""Tests the programs for ARM64: in a guest with pages of 16 KiB, in a cluster with members for x86-64, and in the packages.

Usage: arm64.py RELEASE"""

import json
import re
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from guests import CLIENTS, ROOT, Guest, only, qemu, run, wait_for

STORED = sorted((ROOT / "storage/testdata/stored").glob("*.tar.gz"))
URL = "http://127.0.0.1:2379"
# For each name in `answers.json` of the stored data: the path, the body, and the field of the response.
REQUESTS = {
    "v3": ("/v3/kv/range", {"key": "AA==", "range_end": "AA=="}, None),
    "v3_at_100": ("/v3/kv/range", {"key": "Y2ZnLw==", "range_end": "Y2ZnMA==", "revision": 100}, None),
    "lease": ("/v3/lease/timetolive", {"ID": 77, "keys": True}, "keys"),
    "v3_users": ("/v3/auth/user/list", {}, "users"),
    "ann": ("/v3/auth/user/get", {"name": "ann"}, "roles"),
    "v2": ("/v2/keys/?recursive=true&sorted=true", None, "node"),
    "hidden": ("/v2/keys/_hidden/x", None, "node"),
    "users": ("/v2/auth/users", None, None),
    "roles": ("/v2/auth/roles", None, None),
}
WRITES_PER_CUT = 300
ELECTION_SECONDS = 5
EQUAL = 'ringd_state_comparisons_total{result="equal"}'


def start(guest, flags):
    """Starts a member in the guest, and returns its process ID."""
    pid = guest.run(f"ringd {flags} >/srv/ringd.log 2>&1 & echo $!")
    guest.run(f"until curl -fs {URL}/readyz; do kill -0 {pid}; sleep 1; done")
    return pid


def response(guest, name):
    path, body, field = REQUESTS[name]
    options = "" if body is None else f"-d {shlex.quote(json.dumps(body))}"
    text = guest.run(f"curl -fsS {'-u root:rpw' * ('/auth/' in path)} {options} '{URL}{path}'")
    found = json.loads(text, object_hook=lambda fields: {key: fields[key] for key in fields if key not in ("header", "ttl")})
    return found[field] if field else found


def opens_stored_data(guest):
    assert STORED
    for archive in STORED:
        guest.run(f"mkdir /{archive.name} && cd /{archive.name} && tar -xzf /srv/{archive.name} && ringwal verify data")
        pid = start(guest, f"--name n0 --data-dir /{archive.name}/data --initial-cluster n0=http://localhost:2380")
        for name, expected in json.loads(run("tar", "-xOf", archive, "--wildcards", "*answers.json")).items():
            assert response(guest, name) == expected, f"{name} of {archive.name}"

        guest.run(f"ETCDCTL_API=3 ringctl --command-timeout 10m put new 1 && kill {pid} && while kill -0 {pid}; do sleep 1; done")
        guest.run(f"ringwal verify /{archive.name}/data")
    print(f"ok {len(STORED)} directories of released versions")


def survives_power_cuts(guest):
    """The client prints each response to the console, so the host knows all acknowledged writes."""
    acknowledged = set()

    def read_console():
        acknowledged.update(re.findall(r'"action":"set".*?"key":"(/\d+/\d+)"', guest.console.read_text(errors="replace")))
        return len(acknowledged)

    for cuts in range(3):
        with guest:
            start(guest, "--data-dir /cut --snapshot-count 100")
            stored = set(re.findall(r'"key":"(.*?)"', guest.run(f"curl -fsS '{URL}/v2/keys?recursive=true'")))
            assert acknowledged <= stored, f"lost: {sorted(acknowledged - stored)}"
            if cuts == 2:
                break

            guest.run(f"curl -sN -X PUT -d value={'x' * 200} '{URL}/v2/keys/{cuts}/[1-1000000]' >/dev/console 2>&1 &")
            wanted = len(acknowledged) + WRITES_PER_CUT
            wait_for("acknowledged writes", lambda wanted=wanted: read_console() >= wanted)
        read_console()
    print(f"ok two power cuts lost none of {len(acknowledged)} writes")


class Member:
    """A member on this machine, in the network namespace of the test."""

    def __init__(self, number, command, scratch):
        self.url, peer = f"http://127.0.0.{number}:2379", f"http://127.0.0.{number}:2380"
        self.log = scratch / f"{number}.log"
        self.command = [*command, f"--name=m{number}", f"--data-dir={scratch}/{number}", "--heartbeat-interval=500"]
        self.command += [f"--election-timeout={ELECTION_SECONDS * 1000}", "--corrupt-check-time=1s"]
        self.command += ["--snapshot-count=50", "--snapshot-catchup-entries=1"]
        self.command += [f"--{name}-urls={self.url}" for name in ["listen-client", "advertise-client"]]
        self.command += [f"--{name}-urls={peer}" for name in ["listen-peer", "initial-advertise-peer"]]
        self.command += ["--initial-cluster=" + ",".join(f"m{other}=http://127.0.0.{other}:2380" for other in (1, 2, 3))]

    def start(self):
        with open(self.log, "w") as log:
            self.process = subprocess.Popen(self.command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def get(self, path):
        assert self.process.poll() is None, self.log.read_text()
        return subprocess.run(["curl", "-fs", self.url + path], capture_output=True, text=True, check=False).stdout

    def metric(self, name):
        found = re.search(rf"^{re.escape(name)} (\S+)", self.get("/metrics"), re.M)
        return float(found[1]) if found else 0


def exchanges_snapshots(programs, scratch):
    run("ip", "link", "set", "lo", "up")
    # The oldest supported glibc.
    emulated = [*qemu("qemu-aarch64"), "-L", CLIENTS / "glibc/aarch64-conda-linux-gnu/sysroot", programs["aarch64"] / "ringd"]
    native = [programs["x86_64"] / "ringd"]
    members = arm, intel, _ = [Member(number, command, scratch) for number, command in enumerate([emulated, native, native], 1)]
    for member in members:
        member.start()

    def ringctl(through, *words):
        endpoints = ",".join(member.url for member in through)
        return run("env", "ETCDCTL_API=3", programs["x86_64"] / "ringctl", "--command-timeout=5m", "--endpoints", endpoints, *words)

    for sender, receiver in [(intel, arm), (arm, intel)]:
        wait_for("a quorum", lambda: all(member.get("/readyz") for member in members))
        status = json.loads(ringctl([sender], "endpoint", "status", "-w", "json"))[0]["Status"]
        if status["leader"] != status["header"]["member_id"]:
            ringctl(members, "move-leader", f"{status['header']['member_id']:x}")

        receiver.process.kill()
        receiver.process.wait()
        # For one election timeout, the leader would keep its log for the member, which then needs no snapshot.
        time.sleep(3 * ELECTION_SECONDS)
        lease = ringctl([sender], "lease", "grant", "3600").split()[1]
        ringctl([sender], "role", "add", lease)
        for size in range(40):
            ringctl([sender], "put", f"{lease}/{size % 30}", "x" * size**3, "--lease", lease)
            run("curl", "-fsS", "-X", "PUT", "-d", "value=1", f"{sender.url}/v2/keys/{lease}/{size}/[1-10]")

        receiver.start()
        wait_for("a snapshot", lambda member=receiver: "installed a snapshot from the leader" in member.log.read_text())
        before = sender.metric(EQUAL)
        wait_for("a comparison of all members", lambda member=sender, before=before: member.metric(EQUAL) > before + 1)

        assert sender.metric("etcd_server_is_leader") == 1, "another member may have sent the snapshot"
        assert not any(member.metric("ringd_state_differences_total") for member in members)
        assert len({ringctl([member], "get", "", "--prefix", "--consistency=s") for member in members}) == 1
    print("ok equal states after snapshots in both directions")


def has_the_programs_in_all_files(release, programs, scratch):
    run("dpkg-deb", "--extract", only(release, "*_arm64.deb"), scratch / "deb")
    (scratch / "rpm").mkdir()
    run("sh", "-c", 'rpm2cpio "$0" | cpio --extract --make-directories', only(release, "*.aarch64.rpm").absolute(), cwd=scratch / "rpm")
    for package in ["deb", "rpm"]:
        for name in ["ringd", "ringctl", "ringwal", "ringbench"]:
            run("cmp", programs / name, scratch / package / "usr/bin" / name)

    buildah = ["buildah", "--root", scratch / "store", "--runroot", scratch / "run", "--storage-driver", "vfs"]
    container = run(*buildah, "from", "--quiet", "--arch", "arm64", f"oci-archive:{only(release, '*.oci.tar')}").strip()
    root = run(*buildah, "mount", container).strip()
    assert "ringd" in run(*qemu("qemu-aarch64"), "-L", root, f"{root}/usr/local/bin/ringd", "--version")
    print("ok the packages and the image have the programs")


def unpack(release, processor, scratch):
    run("tar", "-xf", only(release, f"ringd-*-linux-{processor}.tar*"), "-C", scratch)
    return only(scratch, f"ringd-*-linux-{processor}")


def main(release, *inside):
    if not inside:
        # The members end with these namespaces.
        namespaces = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
        sys.exit(subprocess.call([*namespaces, sys.executable, __file__, release, "--inside"]))

    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        scratch = Path(name)
        programs = {processor: unpack(release, processor, scratch) for processor in ["x86_64", "aarch64"]}
        has_the_programs_in_all_files(release, programs["aarch64"], scratch)

        guest = Guest("debian-arm64", scratch, [*STORED, *(programs["aarch64"] / name for name in ["ringd", "ringctl", "ringwal"])])
        with guest:
            assert re.search(r"KernelPageSize: +16 kB", guest.run("cat /proc/self/smaps"))
            opens_stored_data(guest)
            assert "direct I/O through io_uring" in guest.run("cat /srv/ringd.log")
        survives_power_cuts(guest)
        exchanges_snapshots(programs, scratch)


if __name__ == "__main__":
    main(*sys.argv[1:])

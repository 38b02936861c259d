#!/usr/bin/env python3
"""Tests that the kernel doesn't kill a member that runs with the default `--ringd-memory` in a small control group.

    control_groups.py RINGD [--memory-mib N] [--if-permitted] [SCENARIO...]

Each scenario fills the memory of a member, and then does something that needs more memory. Without names, all scenarios run.
The script needs the permission to create control groups, and an optimized build of ringd to finish within minutes."""

import argparse
import base64
import http.client
import itertools
import json
import os
import re
import resource
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

sys.dont_write_bytecode = True
from floods import VALUES, floods  # noqa: E402

# The time limit of each wait, in seconds.
PATIENCE = 120
# The approximate size of a transaction that loads keys.
BATCH_BYTES = 200_000
WRITERS = 4
SCENARIOS = {}


def scenario(function):
    SCENARIOS[function.__name__] = function
    return function


def encode(text):
    return base64.b64encode(text.encode()).decode()


ALL_KEYS = {"key": encode("k"), "range_end": encode("l")}


def key_name(number):
    """The keys are not written in their order, so that the deletion of a range frees no whole pages of memory."""
    return f"k{number * 0x9E3779B1 % (1 << 32):08x}"


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def parent_group():
    """The nearest control group around this process below which memory can be limited, and whether it has version 2."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    is_v2 = "memory" not in groups
    root = Path("/sys/fs/cgroup" if is_v2 else "/sys/fs/cgroup/memory")
    own = root / groups["" if is_v2 else "memory"].lstrip("/")
    for group in (own, *own.parents):
        if group.is_dir() and (not is_v2 or "memory" in (group / "cgroup.subtree_control").read_text()):
            return group, is_v2
    raise OSError("the memory controller of the control groups is off")


def check_permission():
    """Raises `OSError` if this process can't create control groups."""
    group = parent_group()[0] / f"ringd-test-{os.getpid()}"
    group.mkdir()
    group.rmdir()


class Rejected(Exception):
    """A response with an error."""


class Member:
    """A ringd process in a control group of its own."""

    def __init__(self, test, name):
        self.test, self.name, self.port, self.peer_port = test, name, free_port(), free_port()
        self.data, self.log = test.directory / name, test.directory / f"{name}.log"
        self.process, self.flags, self.tls_port = None, [], free_port()
        parent, self.is_v2 = parent_group()
        self.group = parent / f"ringd-test-{os.getpid()}-{name}"
        self.group.mkdir()
        test.cleanup.callback(self.group.rmdir)
        test.cleanup.callback(self.stop)
        with suppress(OSError):
            (self.group / ("memory.swap.max" if self.is_v2 else "memory.swappiness")).write_text("0")

    def limit(self, memory_mib):
        (self.group / ("memory.max" if self.is_v2 else "memory.limit_in_bytes")).write_text(str(memory_mib << 20))

    def start(self, memory_mib):
        self.limit(memory_mib)
        url, peer_url = f"http://127.0.0.1:{self.port}", f"http://127.0.0.1:{self.peer_port}"
        command = [
            *("sh", "-c", 'echo $$ > "$0" && exec "$@"', self.group / "cgroup.procs", self.test.ringd),
            *("--name", self.name, "--data-dir", self.data, "--advertise-client-urls", url),
            *("--listen-client-urls", f"{url},https://127.0.0.1:{self.tls_port}", "--auto-tls"),
            *("--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url, "--enable-v2"),
            *("--max-txn-ops", "10000", "--quota-backend-bytes", str(64 << 30), *self.flags),
        ]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def stop(self):
        if self.process:
            self.process.kill()
            self.process.wait()
            self.process = None

    def restart(self):
        self.stop()
        self.start(self.test.memory_mib)
        self.test.wait_for("the start", lambda: self.process.poll() is not None or self.count())
        assert self.process.poll() is None, "the start has failed"

    def was_killed(self):
        events = (self.group / ("memory.events" if self.is_v2 else "memory.oom_control")).read_text()
        return "oom_kill 0" not in events.splitlines()

    def memory_mib(self):
        with suppress(OSError, AttributeError, IndexError):
            return int(Path(f"/proc/{self.process.pid}/status").read_text().split("RssAnon:")[1].split()[0]) >> 10
        return 0

    def wait_until_idle(self):
        """Waits until the process uses less than a fifth of a processor."""
        before = None
        for _ in range(PATIENCE):
            ticks = sum(map(int, Path(f"/proc/{self.process.pid}/stat").read_text().split()[13:15]))
            if before is not None and ticks - before < 0.1 * os.sysconf("SC_CLK_TCK"):
                return
            before = ticks
            time.sleep(0.5)

    def logged(self, text):
        return self.log.read_text().count(text)

    def request(self, method, path, body=None, kind="application/json"):
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)
        try:
            connection.request(method, path, body, {"Content-Type": kind})
            response = connection.getresponse()
            body = response.read()
        finally:
            connection.close()
        if response.status >= 300:
            raise Rejected(body[:300].decode())
        return body

    def call(self, path, **request):
        return json.loads(self.request("POST", f"/v3/{path}", json.dumps(request)))

    def count(self):
        """The number of keys, in a list so that the result is always true."""
        return [int(self.call("kv/range", count_only=True, **ALL_KEYS).get("count", 0))]

    def compact(self):
        revision = self.call("kv/range", key=encode("k"))["header"]["revision"]
        self.test.wait_for("a compaction", lambda: self.call("kv/compaction", revision=revision))

    def load(self, key_bytes, value_bytes, is_enough=lambda: False, **more):
        """Writes new keys until `is_enough` returns true, or until the memory is full."""
        value, size = encode("v" * value_bytes), max(1, BATCH_BYTES // (key_bytes + value_bytes + 100))

        def write(batch):
            keys = (encode(key_name(batch * size + number).ljust(key_bytes, "k")) for number in range(size))
            self.call("kv/txn", success=[{"request_put": {"key": key, "value": value, **more}} for key in keys])

        self.repeat(write, is_enough)

    def repeat(self, write, is_enough):
        def run():
            while not is_enough():
                try:
                    write(next(self.test.batches))
                except Rejected as error:
                    if "database space exceeded" in str(error):
                        return
                    assert "too many requests" in str(error), error
                    time.sleep(0.05)

        with ThreadPoolExecutor(WRITERS) as pool:
            for writer in [pool.submit(run) for _ in range(WRITERS)]:
                writer.result()

    def snapshot(self):
        """Waits for a new snapshot. Deletions of a missing key fill the log, because a full member accepts deletions."""
        begun = self.logged("snapshot begins")

        def is_saved():
            with suppress(Rejected):
                self.call("kv/deleterange", key=encode("x" * 500_000))
            log = self.log.read_text()
            return "saved snapshot" in "".join(log.split("snapshot begins")[begun + 1 :])

        self.test.wait_for("a snapshot", is_saved)

    def expect_free_memory(self):
        """Frees the memory of deleted keys. The first compaction keeps the deletions of its own revision."""

        def put():
            return self.test.wait_for("a write", lambda: self.call("kv/put", key=encode("new")))

        self.compact()
        put()
        self.compact()
        put()
        put()


class Test:
    """The members of one scenario."""

    def __init__(self, arguments, cleanup):
        self.ringd, self.memory_mib, self.cleanup = arguments.ringd, arguments.memory_mib, cleanup
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.members, self.batches, self.highest_mib, self.is_over = [], itertools.count(), 0, threading.Event()
        cleanup.callback(self.is_over.set)

    def start(self, *factors, flags=()):
        """Starts a cluster. Each member has a multiple of `--memory-mib`, and the memory of the first one is reported."""
        self.members = [Member(self, f"m{number}") for number in range(len(factors))]
        cluster = ",".join(f"{member.name}=http://127.0.0.1:{member.peer_port}" for member in self.members)
        for member, factor in zip(self.members, factors):
            member.flags = ["--initial-cluster", cluster, *flags]
            member.start(self.memory_mib * factor)
        for member in self.members:
            self.wait_for("the start", member.count)
        threading.Thread(target=self.measure, daemon=True).start()
        return self.members

    def measure(self):
        while not self.is_over.wait(0.02):
            self.highest_mib = max(self.highest_mib, self.members[0].memory_mib())

    def check_alive(self):
        killed = [member.name for member in self.members if member.was_killed()]
        assert not killed, f"the kernel has killed {killed}"

    def wait_for(self, what, ready):
        begun, result = time.monotonic(), None
        while time.monotonic() - begun < PATIENCE:
            try:
                if result := ready():
                    return result
            except (OSError, http.client.HTTPException, Rejected) as error:
                result = error
            self.check_alive()
            time.sleep(0.02)
        raise AssertionError(f"timed out waiting for {what}: {result!r}")

    def elect(self, member):
        def leads():
            status = member.call("maintenance/status")
            own = status["header"]["member_id"]
            for other in self.members if status["leader"] != own else ():
                with suppress(Rejected):
                    other.call("maintenance/transfer-leadership", targetID=own)
            return status["leader"] == own

        self.wait_for("the election", leads)


def expect_no_keys(member):
    member.snapshot()
    member.restart()
    assert member.count() == [0]
    member.expect_free_memory()


def lose_snapshots(member):
    """Makes the member write a full snapshot."""
    member.snapshot()
    for file in member.data.rglob("*.snap"):
        file.unlink(missing_ok=True)
    member.snapshot()


@scenario
def lease_with_all_keys_ends(test):
    (member,) = test.start(1)
    member.call("lease/grant", ID=7, TTL=3600)
    member.load(100, 0, lease=7)
    with suppress(Rejected):
        # The deletion may outlast the time limit of the request.
        member.call("lease/revoke", ID=7)
    expect_no_keys(member)


@scenario
def long_keys_are_deleted_in_small_ranges(test):
    (member,) = test.start(1)
    member.load(1000, 0)
    for part in range(256):
        member.call("kv/deleterange", key=encode(f"k{part:02x}"), range_end=encode(f"k{part:02x}z"))
    member.snapshot()
    member.expect_free_memory()
    expect_no_keys(member)


@scenario
def all_keys_are_deleted_and_compacted(test):
    (member,) = test.start(1)
    member.load(300, 50)
    member.call("kv/deleterange", **ALL_KEYS)
    member.expect_free_memory()
    member.load(60, 100)
    keys = member.count()
    member.restart()
    assert member.count() == keys


@scenario
def short_keys_are_deleted_at_once(test):
    (member,) = test.start(1)
    member.load(10, 0)
    with suppress(Rejected):
        # The deletion may outlast the time limit of the request.
        member.call("kv/deleterange", **ALL_KEYS)
    expect_no_keys(member)


@scenario
def full_snapshot_replaces_a_lost_one(test):
    (member,) = test.start(1)
    member.load(60, 100)
    keys = member.count()
    lose_snapshots(member)
    member.restart()
    assert member.count() == keys


@scenario
def very_long_keys_are_deleted_before_a_full_snapshot(test):
    (member,) = test.start(1)
    member.load(40_000, 0)
    member.call("kv/deleterange", **ALL_KEYS)
    lose_snapshots(member)
    expect_no_keys(member)


@scenario
def raised_limit_ends_the_alarm(test):
    (member,) = test.start(1)
    member.load(40_000, 0)
    member.limit(2 * test.memory_mib)
    test.wait_for("a write", lambda: member.call("kv/put", key=encode("new")))


@scenario
def data_on_tmpfs_fills_its_part(test):
    (member,) = test.start(2)
    member.stop()
    member.data = Path(test.cleanup.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))) / "data"
    test.cleanup.callback(member.stop)
    member.start(2 * test.memory_mib)
    test.wait_for("the start", member.count)
    member.load(20, 100_000)
    assert member.count()[0] > test.memory_mib


@scenario
def backup_and_hash(test):
    (member,) = test.start(1)
    member.load(10, 0)
    member.compact()
    assert member.call("maintenance/hashkv")["hash"]
    assert b'"blob"' in member.request("POST", "/v3/maintenance/snapshot", "{}")[-100_000:]


@scenario
def etcd_file_with_more_values_than_memory_is_restored(test):
    (member,) = test.start(1)
    member.load(20, 10_000, lambda: member.count()[0] > 200 * test.memory_mib)
    keys, file = member.count(), test.directory / "backup.db"
    with file.open("wb") as out:
        for line in member.request("POST", "/v3/maintenance/snapshot", "{}").splitlines():
            out.write(base64.b64decode(json.loads(line)["result"]["blob"]))
    member.stop()
    member.data = test.directory / "restored"
    member.flags += ["--ringd-restore-from", file]
    member.restart()
    assert member.count() == keys


@scenario
def history_is_searched(test):
    (member,) = test.start(1)
    member.load(60, 100)
    with suppress(Rejected):
        member.request("GET", "/history?key=k00&prefix=true&limit=1")
    assert member.count()[0] > 0


@scenario
def v2_keys_fill_the_memory(test):
    (member,) = test.start(1)
    form = "application/x-www-form-urlencoded"
    member.repeat(lambda number: member.request("PUT", f"/v2/keys/d/{number}{'k' * 5000}", "value=v", form), lambda: False)
    member.restart()
    member.request("DELETE", "/v2/keys/d?recursive=true")
    member.snapshot()
    test.wait_for("a write", lambda: member.request("PUT", "/v2/keys/new", "value=v", form))


@scenario
def clients_hold_requests_and_responses(test):
    (member,) = test.start(1)
    member.call("kv/put", key=encode("large"), value=encode("v" * 1_000_000))
    member.load(60, 100)
    read = json.dumps({"key": encode("large")})
    watch = json.dumps({"create_request": {"key": encode("w" * 20_000)}})
    requests = [
        f"POST /v3/kv/range HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(read)}\r\n\r\n{read}" * 8,
        f"POST /v3/kv/put HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 1000001\r\n\r\n{' ' * 1_000_000}",
        f"POST /v3/kv/put HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 60001\r\n\r\n{' ' * 60_000}",
        f"POST /v3/watch HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(watch)}\r\n\r\n{watch}",
    ]
    with ExitStack() as connections:
        for request, count in zip(requests, (100, 100, 2000, 2000)):
            for _ in range(count):
                with suppress(OSError):
                    connection = connections.enter_context(socket.create_connection(("127.0.0.1", member.port), 1))
                    connection.sendall(request.encode())
    test.wait_for("a read", lambda: member.call("kv/range", key=encode("large")))


def connect(member, transport):
    connection = socket.create_connection(("127.0.0.1", member.port if transport == "plain" else member.tls_port), 5)
    if transport != "tls":
        return connection
    # The member has created its own certificate.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context.wrap_socket(connection)


def send_floods(test, member, names=None):
    for name, flood in floods().items():
        if names and name not in names:
            continue
        with ExitStack() as cleanup:
            connections = []
            for _ in range(flood.connections):
                with suppress(OSError):
                    connections.append(cleanup.enter_context(connect(member, flood.transport)))
            member.wait_until_idle()
            for connection in connections:
                with suppress(OSError):
                    connection.sendall(flood.request)
            member.wait_until_idle()
            if member.was_killed():
                print(f"the last flood: {name}", file=sys.stderr)
        test.wait_for(f"a large response after {name}", lambda: member.call("kv/range", key=encode("large")))


def start_for_floods(test, factor=1, flags=()):
    (member,) = test.start(factor, flags=flags)
    for key, size in VALUES.items():
        member.call("kv/put", key=encode(key), value=encode("v" * size))
    return member


@scenario
def connections_flood_an_empty_member(test):
    send_floods(test, start_for_floods(test))


@scenario
def connections_flood_a_full_member(test):
    member = start_for_floods(test)
    member.load(60, 100)
    send_floods(test, member)


@scenario
def small_client_outlasts_a_flood(test):
    member = start_for_floods(test)
    client = http.client.HTTPConnection("127.0.0.1", member.port, timeout=PATIENCE)
    client.connect()
    send_floods(test, member, ["incomplete bodies"])
    client.request("GET", "/metrics")
    assert re.search(rb"(?m)^ringd_connections_evicted_total [1-9]", client.getresponse().read())
    assert member.logged("closed the largest connections")


@scenario
def crowd_stays_while_the_memory_fills(test):
    (member,) = test.start(1)
    watch = json.dumps({"create_request": {"key": encode("w" * 1000)}})
    request = f"POST /v3/watch HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(watch)}\r\n\r\n{watch}"
    with ExitStack() as cleanup:
        for _ in range(test.memory_mib * 45):
            connection = cleanup.enter_context(connect(member, "plain"))
            connection.sendall(request.encode())
            connection.recv(1000)
        member.load(60, 100)
        member.wait_until_idle()
        assert not member.logged("memory is short")


@scenario
def flag_limits_a_flood_in_a_larger_group(test):
    member = start_for_floods(test, 8, ["--ringd-memory", str(test.memory_mib << 20)])
    send_floods(test, member, ["incomplete bodies", "HTTP/2 streams"])
    assert test.highest_mib < 1.1 * test.memory_mib, f"the member has used {test.highest_mib} MiB"


@scenario
def clients_connect_during_the_start(test):
    (member,) = test.start(1)
    member.load(60, 100)
    keys = member.count()
    member.stop()
    member.start(test.memory_mib)
    test.wait_for("the listener", lambda: connect(member, "plain")).close()
    with ExitStack() as cleanup:
        for _ in range(15_000):
            with suppress(OSError):
                cleanup.enter_context(connect(member, "plain")).sendall(b"GET /" + b"k" * 8000)
    assert test.wait_for("the start", lambda: member.process.poll() or member.count()) == keys


def fill_unequal_members(test, small_one_leads):
    small, large, _ = test.start(1, 8, 8)
    test.elect(small if small_one_leads else large)

    def is_outgrown():
        return small.process.poll() is not None

    while not is_outgrown():
        # Writes fail during the election after the end of a small leader.
        with suppress(AssertionError):
            large.load(1000, 0, is_outgrown)
    assert small.process.poll() == 1
    assert small.logged("% of this member's capacity") and small.logged("don't fit into its memory")
    test.wait_for("a write", lambda: large.call("kv/put", key=encode("new")))
    large.call("kv/deleterange", **ALL_KEYS)
    large.expect_free_memory()


@scenario
def follower_has_less_memory(test):
    fill_unequal_members(test, small_one_leads=False)


@scenario
def leader_has_less_memory(test):
    fill_unequal_members(test, small_one_leads=True)


@scenario
def follower_needs_a_snapshot_beside_its_keys(test):
    small, large, _ = test.start(1, 2, 2)
    test.elect(large)
    # These keys take four fifths of the small member's capacity.
    large.load(1000, 0, lambda: large.count()[0] > 400 * (test.memory_mib - 64))
    small.snapshot()
    small.stop()
    for _ in range(8):
        large.snapshot()
    small.start(test.memory_mib)
    test.wait_for("the follower to catch up", lambda: small.count() == large.count())
    assert small.logged("the process restarts") == 1 and small.process.poll() is None


@scenario
def follower_receives_more_values_than_memory(test):
    small, large, _ = test.start(1, 1, 1)
    test.elect(large)
    small.stop()
    large.load(20, 10_000, lambda: large.count()[0] > 300 * test.memory_mib)
    small.start(test.memory_mib)
    test.wait_for("the follower to catch up", lambda: small.count() == large.count())
    assert small.logged("installed a snapshot from the leader")


@scenario
def keys_outgrow_a_stopped_member(test):
    small, large, _ = test.start(1, 8, 8)
    test.elect(large)
    small.stop()
    large.load(1000, 0, lambda: large.count()[0] > 1500 * test.memory_mib)
    for _ in range(2):
        small.start(test.memory_mib)
        assert test.wait_for("the member to stop", small.process.poll) == 1
    assert small.logged("don't fit into its memory") == 2
    test.is_over.set()
    small.start(3 * test.memory_mib)
    test.wait_for("the follower to catch up", lambda: small.count() == large.count())


def run(name, arguments):
    """Runs a scenario, and returns whether it has passed."""
    begun = time.monotonic()
    with ExitStack() as cleanup:
        test = Test(arguments, cleanup)
        try:
            try:
                SCENARIOS[name](test)
            finally:
                test.check_alive()
        except (AssertionError, OSError, http.client.HTTPException, Rejected) as error:
            traceback.print_exc(limit=-3, chain=False)
            for member in test.members:
                print(*(line[:250] for line in member.log.read_text().splitlines()[-6:]), sep="\n", file=sys.stderr)
            print(f"FAILED {name}: {error}", flush=True)
            return False
        seconds = time.monotonic() - begun
        print(f"ok {name}: at most {test.highest_mib} of {test.memory_mib} MiB, {seconds:.0f} s", flush=True)
        return True


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ringd")
    parser.add_argument("--memory-mib", type=int, default=256)
    parser.add_argument("--if-permitted", action="store_true", help="succeed if no control group can be created")
    parser.add_argument("scenarios", nargs="*", help=", ".join(SCENARIOS))
    arguments = parser.parse_intermixed_args()
    if unknown := set(arguments.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenarios {sorted(unknown)}: --help lists the names")
    try:
        check_permission()
    except OSError as error:
        print(f"skipped: cannot create a control group: {error}")
        sys.exit(0 if arguments.if_permitted else 1)
    _, descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors, descriptors))
    results = [run(name, arguments) for name in arguments.scenarios or SCENARIOS]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()

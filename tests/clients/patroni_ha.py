"""Patroni manages two PostgreSQL nodes with a cluster of three ringd or etcd members.

    patroni_ha.py PROGRAM [failover | kills | report-kills]

PROGRAM is ringd or etcd. `failover`, the default, kills the leader of the members, switches the primary with the replica,
and kills the new primary. `kills` kills the leader of the members ten times, and fails if the primary is demoted.
`report-kills` only counts the demotions. Meanwhile, a client writes rows. Each acknowledged row must exist at the end.

All processes run in a new process namespace, so that they end with the scenario, and without root, which PostgreSQL
refuses. Each run has its own loopback addresses."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

# The time limit of each wait, in seconds.
PATIENCE = 120
POLL = 0.1
# The shortest times that Patroni accepts, in seconds. A dead primary is replaced after the TTL.
TIMES = {"ttl": 20, "loop_wait": 1, "retry_timeout": 3}
NEW_NAMESPACE = "unshare --user --map-user=1000 --map-group=1000 --mount --mount-proc --pid --fork --kill-child".split()
MEMBERS = ("m1", "m2", "m3")
KILLS = 10
# The member that becomes the leader before each of these kills.
VICTIM = "m1"


def main(program, scenario="failover"):
    """Starts this script again in new namespaces, where it runs the scenario."""
    if os.environ.get("PATRONI_HA_INSIDE"):
        SCENARIOS[scenario](program, Path(os.environ["PATRONI_HA_SCRATCH"])).run()
        return
    bins = [Path(found).resolve().parent for found in [shutil.which("initdb")] if found]
    bins += sorted(Path("/usr/lib/postgresql").glob("*/bin"), reverse=True)
    if not bins:
        print("skipped: there is no PostgreSQL here")
    elif subprocess.run([*NEW_NAMESPACE, "true"], capture_output=True, check=False).returncode != 0:
        print("skipped: namespaces are not allowed here")
    else:
        inside = {**os.environ, "PATRONI_HA_INSIDE": str(os.getpid()), "POSTGRES_BIN": str(bins[0])}
        # As the first process of the namespace, the shell must wait for orphaned processes, which Patroni creates.
        command = [*NEW_NAMESPACE, "sh", "-c", '"$@"; exit $?', "sh", sys.executable, *sys.argv]
        # PostgreSQL outlives Patroni, and writes to this directory until the namespace ends.
        with tempfile.TemporaryDirectory(prefix="ha-") as scratch:
            status = subprocess.run(command, env={**inside, "PATRONI_HA_SCRATCH": scratch}, check=False).returncode
        sys.exit(status)


def wait_for(what, ready):
    """Calls `ready` until it returns a true value. Until then, `ready` may raise errors."""
    begun, result = time.monotonic(), None
    while time.monotonic() - begun < PATIENCE:
        try:
            if result := ready():
                return result
        except (OSError, KeyError, ValueError) as error:
            result = error
        time.sleep(POLL)
    raise AssertionError(f"timed out waiting for {what}: {result!r}")


def request(url, body=None):
    """Returns the JSON of a response. With a `body`, the method is POST."""
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(urllib.request.Request(url, data), timeout=5) as response:
        return json.load(response)


class Scenario:
    """The members and the PostgreSQL nodes, with a directory for their data and logs."""

    def __init__(self, program, scratch):
        self.program, self.scratch = program, scratch
        run = int(os.environ["PATRONI_HA_INSIDE"])
        self.net = f"127.{run >> 8 & 127 | 64}.{run & 255}"
        self.members, self.nodes = {}, {}

    def run(self):
        try:
            self.steps()
        except BaseException:
            for log in sorted(self.scratch.glob("*.log")):
                print(f"--- {log.name}\n{log.read_text()[-6000:]}", file=sys.stderr)
            raise

    def steps(self):
        for name in MEMBERS:
            self.start_member(name)
        for name in ("a", "b"):
            self.start_node(name)
        primary, replica = wait_for("a primary and a replica", self.roles)
        report("a primary and a replica")

        with Writer(f"host={self.address('a')},{self.address('b')}") as writer:
            writer.wait_for_rows()
            self.faults(writer, primary, replica)
        acknowledged, stored = writer.rows, writer.stored_rows()
        assert acknowledged <= stored, f"lost: {sorted(acknowledged - stored)}"
        report(f"{len(acknowledged)} rows, none lost")

    def faults(self, writer, primary, replica):
        timeline = self.state(primary)["timeline"]
        leader = wait_for("a leader of the members", self.leader)
        self.members.pop(leader).kill()
        killed = time.time()
        wait_for("a connection of the primary to another member", lambda: self.state(primary)["dcs_last_seen"] > killed + 2)
        assert self.roles() == (primary, replica) and self.state(primary)["timeline"] == timeline
        writer.wait_for_rows()
        self.start_member(leader)
        report("the primary stays when the leader of the members is killed")

        wait_for("the switchover", lambda: self.switch_over(primary, replica))
        writer.wait_for_rows()
        report("switchover")

        primary, replica = replica, primary
        self.kill_node(primary)
        wait_for("the failover", lambda: self.state(replica)["role"] == "primary")
        writer.wait_for_rows()
        report("failover after kill -9")
        self.start_node(primary)
        wait_for("the killed node as a replica", lambda: self.roles() == (replica, primary))
        writer.wait_for_rows()

    def address(self, name):
        """The addresses of the members end with 1 to 3, those of the nodes with 11 and 12."""
        number = MEMBERS.index(name) + 1 if name in MEMBERS else ord(name) - ord("a") + 11
        return f"{self.net}.{number}"

    def start(self, name, *command):
        """Starts a process with its own log."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("ETCD_", "PATRONI_"))}
        with open(self.scratch / f"{name}.log", "a", encoding="utf-8") as log:
            return subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def start_member(self, name):
        client, peer = (f"http://{self.address(name)}:{port}" for port in (2379, 2380))
        cluster = ",".join(f"{member}=http://{self.address(member)}:2380" for member in MEMBERS)
        flags = ["--name", name, "--data-dir", str(self.scratch / name), "--initial-cluster", cluster]
        flags += ["--listen-client-urls", client, "--advertise-client-urls", client]
        flags += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        self.members[name] = self.start(name, self.program, *flags)

    def call(self, member, path, body):
        return request(f"http://{self.address(member)}:2379/v3/{path}", body)

    def store_settings(self):
        return {"hosts": [f"{self.address(member)}:2379" for member in MEMBERS]}

    def leader(self):
        """The leader of the members."""
        for name in self.members:
            status = self.call(name, "maintenance/status", {})
            if status.get("leader") == status["header"]["member_id"]:
                return name
        return None

    def start_node(self, name):
        """Starts Patroni, which starts PostgreSQL."""
        address, data = self.address(name), self.scratch / name
        trusted = "127.0.0.0/8 trust"
        settings = {
            "scope": "demo",
            "name": name,
            "restapi": {"listen": f"{address}:8008", "connect_address": f"{address}:8008"},
            "etcd3": self.store_settings(),
            "bootstrap": {
                "dcs": {**TIMES, "synchronous_mode": True, "postgresql": {"use_pg_rewind": True}},
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "data-checksums"],
            },
            "postgresql": {
                "listen": f"{address}:5432",
                "connect_address": f"{address}:5432",
                "data_dir": str(data),
                "bin_dir": os.environ["POSTGRES_BIN"],
                "pgpass": str(self.scratch / f"{name}.pass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "copier"}},
                "parameters": {"unix_socket_directories": "", "shared_buffers": "16MB"},
                "pg_hba": [f"host all all {trusted}", f"host replication all {trusted}"],
            },
        }
        file = self.scratch / f"{name}.json"
        file.write_text(json.dumps(settings), encoding="utf-8")
        self.nodes[name] = self.start(name, sys.executable, "-m", "patroni", str(file))

    def switch_over(self, primary, replica):
        """Requests the switchover unless it has happened. Returns whether it has."""
        if self.roles() == (primary, replica):
            ctl = [Path(sys.executable).with_name("patronictl"), "-c", self.scratch / f"{replica}.json"]
            switch = ["switchover", "--force", "--leader", primary, "--candidate", replica]
            subprocess.run([*ctl, *switch], capture_output=True, timeout=PATIENCE, check=False)
        return self.roles() == (replica, primary)

    def kill_node(self, name):
        """Kills Patroni and PostgreSQL, as if the machine had failed."""
        postmaster = int((self.scratch / name / "postmaster.pid").read_text().split()[0])
        patroni = self.nodes.pop(name)
        patroni.kill()
        os.kill(postmaster, 9)
        patroni.wait()

    def state(self, name):
        return request(f"http://{self.address(name)}:8008/patroni")

    def roles(self):
        """The primary and its synchronous replica."""
        members = request(f"http://{self.address('a')}:8008/cluster")["members"]
        found = {member["role"]: member["name"] for member in members if member["state"] in ("running", "streaming")}
        if found.keys() == {"leader", "sync_standby"}:
            return found["leader"], found["sync_standby"]
        return None


class ReportedKills(Scenario):
    """Kills the leader repeatedly. Patroni uses the other members, because a request at a killed one fails with any server."""

    def store_settings(self):
        # Without `use_proxies`, Patroni would find the third member in the list of members.
        return {"hosts": [f"{self.address(member)}:2379" for member in MEMBERS if member != VICTIM], "use_proxies": True}

    def start_node(self, name):
        # With `use_proxies`, Patroni asks for the version only once, and exits if a new cluster has none yet.
        wait_for("the version of the cluster", lambda: all(self.cluster_version(member) >= [3, 4] for member in MEMBERS))
        super().start_node(name)

    def cluster_version(self, member):
        return [int(part) for part in request(f"http://{self.address(member)}:2379/version")["etcdcluster"].split(".")]

    def faults(self, writer, primary, replica):
        failed = sum(self.kill_leader(writer, number) for number in range(KILLS))
        name = Path(self.program).name
        print(f"{name}: {failed} requests of Patroni failed in {KILLS} kills, with {self.demotions()} demotions", flush=True)

    def kill_leader(self, writer, number):
        """Returns how many requests the kill has made fail. Those that fail in the handover before it don't count."""
        wait_for(f"{VICTIM} as the leader", self.move_leader)
        self.wait_for_cycles()
        before = self.failed_requests()

        # Otherwise, all kills would hit the same moment of Patroni's cycle.
        time.sleep(TIMES["loop_wait"] * number / KILLS)
        assert self.leader() == VICTIM, "the leader has changed without a fault"
        victim = self.members.pop(VICTIM)
        victim.kill()
        victim.wait()

        wait_for("another leader", self.leader)
        self.wait_for_cycles()
        wait_for("a primary and a replica", self.roles)
        writer.wait_for_rows()

        self.start_member(VICTIM)
        return self.failed_requests() - before

    def move_leader(self):
        """Requests the handover unless it has happened. Returns whether it has."""
        # The read succeeds when the member has caught up.
        target = self.call(VICTIM, "kv/range", {"key": "AA=="})["header"]["member_id"]
        if (leader := self.leader()) not in (VICTIM, None):
            self.call(leader, "maintenance/transfer-leadership", {"targetID": target})
        return self.leader() == VICTIM

    def wait_for_cycles(self):
        """Waits until both nodes have begun a new cycle, so that their earlier requests have ended."""
        now = time.time()
        wait_for("a cycle of both nodes", lambda: all(self.state(name)["dcs_last_seen"] > now for name in self.nodes))

    def failed_requests(self):
        return self.count_in_logs("ERROR: Request to server")

    def demotions(self):
        return self.count_in_logs("Demoting self (")

    def count_in_logs(self, text):
        return sum((self.scratch / f"{name}.log").read_text().count(text) for name in self.nodes)


class Kills(ReportedKills):
    """Also requires that the primary stays."""

    def faults(self, writer, primary, replica):
        before = self.state(primary)
        super().faults(writer, primary, replica)
        after = self.state(primary)

        assert self.demotions() == 0 and self.roles() == (primary, replica), "the primary was demoted"
        # A demotion restarts PostgreSQL, whatever the wording of the log.
        assert all(before[key] == after[key] for key in ("timeline", "postmaster_start_time")), (before, after)
        report(f"the primary stays in {KILLS} kills of the leader")


SCENARIOS = {"failover": Scenario, "kills": Kills, "report-kills": ReportedKills}


class Writer(threading.Thread):
    """A client that writes rows to the current primary."""

    def __init__(self, hosts):
        super().__init__(daemon=True)
        self.hosts = f"{hosts} port=5432,5432 user=postgres dbname=postgres connect_timeout=2"
        self.rows, self.stops = set(), threading.Event()

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stops.set()
        self.join()

    def connection(self):
        """Connects to the primary."""
        return psycopg.connect(f"{self.hosts} target_session_attrs=read-write", autocommit=True)

    def run(self):
        row = 0
        while not self.stops.wait(POLL):
            try:
                with self.connection() as connection:
                    connection.execute("CREATE TABLE IF NOT EXISTS rows (row int)")
                    while not self.stops.wait(POLL):
                        row += 1
                        connection.execute("INSERT INTO rows VALUES (%s)", [row])
                        self.rows.add(row)
            except psycopg.Error:
                continue

    def wait_for_rows(self):
        """Waits until new rows have been written."""
        before = len(self.rows)
        wait_for("new rows", lambda: len(self.rows) > before + 3)

    def stored_rows(self):
        with self.connection() as connection:
            return {row for (row,) in connection.execute("SELECT row FROM rows")}


def report(what):
    print(f"ok patroni/{what}", flush=True)


if __name__ == "__main__":
    import psycopg

    main(*sys.argv[1:])

"""Runs a kube-apiserver with ringd or etcd as its store.

    kube_apiserver.py KUBE_APISERVER PROGRAM...

Each PROGRAM is ringd or etcd. With one, the script tests how the kube-apiserver creates, changes, watches, lists and
deletes objects, also after the store was killed. With several, it measures the times of these calls, and alternates
between the programs. The environment variable `OBJECTS` sets the number of ConfigMaps and of Pods (5000).

It needs `openssl`. The directory of the kube-apiserver must also contain a kube-controller-manager and a
kube-scheduler."""

import http.client
import json
import os
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

# The time limit of each wait, in seconds.
PATIENCE = 120
POLL = 0.1
TOKEN = "tests-only"
CONFIG_MAPS = "/api/v1/namespaces/default/configmaps"
PODS = "/api/v1/namespaces/default/pods"
EVENTS = "/api/v1/namespaces/default/events"
LEASES = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
PROTOBUF = "application/vnd.kubernetes.protobuf"
# The number of concurrent clients in measurements.
WRITERS = 8
# How often a measurement alternates between the stores, so that all get the same conditions.
TURNS = 10
# How often a measurement lists all Pods of each store.
LISTS = 100
# Processes that must not exit by themselves.
RUNNING = set()


def free_port():
    """A port on which nothing listens."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def wait_for(what, ready):
    """Calls `ready` until it returns a true value. Until then, `ready` may raise errors."""
    begun, result = time.monotonic(), None
    while time.monotonic() - begun < PATIENCE:
        try:
            if result := ready():
                return result
        except (OSError, http.client.HTTPException, AssertionError) as error:
            result = error
        ended = [process.args[0] for process in RUNNING if process.poll() is not None]
        assert not ended, f"{ended} exited while the test waited for {what}"
        time.sleep(POLL)
    raise AssertionError(f"timed out waiting for {what}: {result!r}")


class Api:
    """A client of the kube-apiserver with one connection."""

    def __init__(self, port):
        self.port, self.connection = port, None

    def connect(self):
        # Each kube-apiserver creates its own certificate.
        context = ssl._create_unverified_context()  # noqa: S323
        return http.client.HTTPSConnection("127.0.0.1", self.port, timeout=PATIENCE, context=context)

    def send(self, connection, method, path, body, kind, accept="application/json"):
        """Sends a request, and returns the response before its body."""
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind, "Accept": accept}
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        return connection.getresponse()

    def raw(self, method, path, body=None, kind="application/json", accept="application/json"):
        """Sends a request, and returns the status and the body."""
        self.connection = self.connection or self.connect()
        try:
            response = self.send(self.connection, method, path, body, kind, accept)
            return response.status, response.read()
        except (OSError, http.client.HTTPException):
            self.connection = None
            raise

    def call(self, method, path, body=None, wanted=(200, 201), **more):
        """Sends a request whose response must have one of the `wanted` statuses, and returns its JSON."""
        status, response = self.raw(method, path, body, **more)
        assert status in wanted, f"{method} {path}: {status} {response[:500]}"
        return json.loads(response)

    def watch(self, path, version, more=""):
        """Begins a watch at a version, and returns an iterator over its events."""
        connection = self.connect()
        response = self.send(connection, "GET", f"{path}?watch=1&resourceVersion={version}{more}", None, "application/json")
        assert response.status == 200, response.read()
        events = ((event["type"], event["object"]) for event in map(json.loads, response))
        return ((kind, item["metadata"].get("name"), item.get("data")) for kind, item in events)


class Cluster:
    """A store and the kube-apiserver that uses it."""

    def __init__(self, apiserver, program, scratch, *flags):
        self.program, self.scratch, self.name, self.programs = program, scratch, Path(program).name, Path(apiserver).parent
        self.scratch.mkdir()
        self.client, self.peer, self.port = free_port(), free_port(), free_port()
        self.store = self.start_store()
        key, public = scratch / "key", scratch / "public"
        run = {"check": True, "capture_output": True}
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], **run)
        subprocess.run(["openssl", "rsa", "-in", key, "-pubout", "-out", public], **run)
        (scratch / "tokens").write_text(f'{TOKEN},tester,1,"system:masters"\n')
        self.apiserver = self.start(
            "apiserver", apiserver, f"--etcd-servers=http://127.0.0.1:{self.client}", "--storage-backend=etcd3",
            "--bind-address=127.0.0.1", f"--secure-port={self.port}", f"--cert-dir={scratch}", "--advertise-address=192.0.2.1",
            f"--token-auth-file={scratch}/tokens", "--service-account-issuer=https://tests", "--event-ttl=3s",
            f"--service-account-key-file={public}", f"--service-account-signing-key-file={key}",
            "--service-cluster-ip-range=10.0.0.0/24", "--disable-admission-plugins=ServiceAccount", *flags,
        )
        self.api = Api(self.port)
        wait_for("the kube-apiserver", lambda: self.api.raw("GET", "/readyz")[0] == 200)
        wait_for("the default namespace", lambda: self.api.raw("GET", "/api/v1/namespaces/default")[0] == 200)

    def start(self, name, *command):
        """Starts a process with its own log."""
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
        with open(self.scratch / f"{name}.log", "a", encoding="utf-8") as log:
            process = subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        RUNNING.add(process)
        return process

    @staticmethod
    def kill(process):
        RUNNING.discard(process)
        process.kill()
        process.wait()

    def start_store(self):
        """Starts the store, with its old data if there are any."""
        client, peer = f"http://127.0.0.1:{self.client}", f"http://127.0.0.1:{self.peer}"
        return self.start(
            "store", self.program, "--name=default", f"--data-dir={self.scratch}/data",
            f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}",
        )

    def cost(self):
        """The processor time of the store in seconds, and its resident memory in MiB."""
        fields = Path(f"/proc/{self.store.pid}/stat").read_text().rsplit(") ", 1)[1].split()
        ticks = os.sysconf("SC_CLK_TCK")
        return (int(fields[11]) + int(fields[12])) / ticks, int(fields[21]) * os.sysconf("SC_PAGESIZE") / 2**20

    def __enter__(self):
        return self

    def __exit__(self, kind, *_):
        for process in [*RUNNING]:
            self.kill(process)
        if kind:
            for log in sorted(self.scratch.glob("*.log")):
                print(f"--- {self.name}: {log.name}\n{log.read_text()[-4000:]}", file=sys.stderr)


def config_map(name, value):
    """A small object."""
    return {"metadata": {"name": name}, "data": {"value": value}}


def pod(name):
    """An object of a usual size. Without a scheduler, it never runs."""
    container = {"name": "main", "image": "registry.example/main:1", "env": [{"name": f"V{n}", "value": "x" * 20} for n in range(20)]}
    return {"metadata": {"name": name, "labels": {"app": "tests"}}, "spec": {"containers": [container]}}


def report(cluster, what):
    print(f"ok {cluster.name}: {what}", flush=True)


def objects(cluster):
    """Objects are created, changed, watched and deleted. Changes of old versions are refused."""
    api = cluster.api
    made = api.call("POST", CONFIG_MAPS, config_map("a", "1"))
    events = api.watch(CONFIG_MAPS, made["metadata"]["resourceVersion"])
    changed = api.call("PUT", f"{CONFIG_MAPS}/a", {**made, "data": {"value": "2"}})
    api.call("PUT", f"{CONFIG_MAPS}/a", {**made, "data": {"value": "3"}}, wanted=[409])
    api.call("POST", CONFIG_MAPS, config_map("a", "4"), wanted=[409])
    patch = {"kind": "application/merge-patch+json"}
    patched = api.call("PATCH", f"{CONFIG_MAPS}/a", {"data": {"value": "5"}}, **patch)
    versions = [int(one["metadata"]["resourceVersion"]) for one in (made, changed, patched)]
    assert versions == sorted(set(versions)), versions
    api.call("DELETE", f"{CONFIG_MAPS}/a")
    api.call("GET", f"{CONFIG_MAPS}/a", wanted=[404])
    seen = [next(events) for _ in range(3)]
    wanted = [("MODIFIED", "a", {"value": "2"}), ("MODIFIED", "a", {"value": "5"}), ("DELETED", "a", {"value": "5"})]
    assert seen == wanted, seen
    report(cluster, "objects are created, changed, watched and deleted, and changes of old versions are refused")


def leases(cluster):
    """A Lease has one holder, and an Event expires."""
    api = cluster.api
    lease = api.call("POST", LEASES, {"metadata": {"name": "leader"}, "spec": {"holderIdentity": "one", "leaseDurationSeconds": 15}})
    renewed = {**lease, "spec": {**lease["spec"], "renewTime": "2030-01-01T00:00:00.000000Z"}}
    api.call("PUT", f"{LEASES}/leader", renewed)
    api.call("PUT", f"{LEASES}/leader", {**lease, "spec": {**lease["spec"], "holderIdentity": "two"}}, wanted=[409])
    assert api.call("GET", f"{LEASES}/leader")["spec"]["holderIdentity"] == "one"
    about = {"kind": "Pod", "namespace": "default", "name": "x"}
    api.call("POST", EVENTS, {"metadata": {"name": "short"}, "involvedObject": about})
    api.call("GET", f"{EVENTS}/short")
    wait_for("the end of an Event", lambda: api.raw("GET", f"{EVENTS}/short")[0] == 404)
    report(cluster, "a Lease has one holder, and Events expire")


def cache(cluster):
    """The kube-apiserver serves lists and watches from its cache, and asks the store whether the cache is current."""
    api = cluster.api
    made = api.call("POST", CONFIG_MAPS, config_map("known", "1"))
    changed = api.call("PUT", f"{CONFIG_MAPS}/known", {**made, "data": {"value": "2"}})
    for match, written, value in (("Exact", made, "1"), ("NotOlderThan", changed, "2")):
        version = written["metadata"]["resourceVersion"]
        listed = api.call("GET", f"{CONFIG_MAPS}?resourceVersion={version}&resourceVersionMatch={match}")
        assert [item["data"]["value"] for item in listed["items"]] == [value], (match, listed)
    # After a write of another kind, the revision of the cache is older than that of the store.
    api.call("POST", LEASES, {"metadata": {"name": "other"}, "spec": {"holderIdentity": "one", "leaseDurationSeconds": 15}})
    assert len(api.call("GET", CONFIG_MAPS)["items"]) == 1
    events = api.watch(CONFIG_MAPS, "", "&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true")
    first = next(events)
    if cluster.name == "etcd" and first[0] == "ERROR":
        report(cluster, "objects are listed at a version; lists from the cache need etcd 3.4.31 or 3.5.13")
    else:
        assert [first, next(events)] == [("ADDED", "known", {"value": "2"}), ("BOOKMARK", None, None)], first
        from_cache = 'apiserver_watch_cache_consistent_read_total{fallback="false",group="",resource="configmaps",success="true"}'
        assert from_cache in api.raw("GET", "/metrics")[1].decode()
        report(cluster, "objects are listed at a version and from the cache")
    api.call("DELETE", f"{CONFIG_MAPS}/known")


def pages(cluster):
    """All pages of a list have the same version. After the compaction of this version, the next page can't be read."""
    api = cluster.api
    for number in range(25):
        api.call("POST", CONFIG_MAPS, config_map(f"page-{number:02}", "1"))
    names, versions, more = [], set(), ""
    while not names or more:
        page = api.call("GET", f"{CONFIG_MAPS}?limit=10&continue={more}")
        names += [item["metadata"]["name"] for item in page["items"] if item["metadata"]["name"].startswith("page-")]
        versions.add(page["metadata"]["resourceVersion"])
        more = page["metadata"].get("continue", "")
        api.call("POST", CONFIG_MAPS, config_map(f"page-{len(names):02}-later", "1"))
    assert names == [f"page-{number:02}" for number in range(25)] and len(versions) == 1, (names, versions)
    more = api.call("GET", f"{CONFIG_MAPS}?limit=10")["metadata"]["continue"]

    def is_compacted():
        api.call("POST", EVENTS, {"metadata": {"generateName": "e"}, "involvedObject": {"namespace": "default"}})
        return api.raw("GET", f"{CONFIG_MAPS}?limit=10&continue={more}")[0] == 410

    wait_for("the compaction of a version", is_compacted)
    api.call("DELETE", CONFIG_MAPS)
    assert not api.call("GET", CONFIG_MAPS)["items"]
    report(cluster, "all pages of a list have the same version")


def custom_kinds(cluster):
    """Objects of a custom kind."""
    names = {"plural": "rings", "singular": "ring", "kind": "Ring"}
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    spec = {"group": "tests.example", "scope": "Namespaced", "names": names, "versions": [version]}
    cluster.api.call("POST", DEFINITIONS, {"metadata": {"name": "rings.tests.example"}, "spec": spec})
    path = "/apis/tests.example/v1/namespaces/default/rings"
    ring = {"apiVersion": "tests.example/v1", "kind": "Ring", "metadata": {"name": "one"}, "size": 7}
    wait_for("the new kind", lambda: cluster.api.raw("POST", path, ring)[0] == 201)
    assert cluster.api.call("GET", path)["items"][0]["size"] == 7
    report(cluster, "custom kinds work")


def outage(cluster):
    """Watchers miss no event when the store is killed and restarted."""
    api = cluster.api
    made = api.call("POST", CONFIG_MAPS, config_map("before", "1"))
    events = api.watch(CONFIG_MAPS, made["metadata"]["resourceVersion"])
    cluster.kill(cluster.store)
    cluster.store = cluster.start_store()
    wait_for("a write", lambda: api.raw("POST", CONFIG_MAPS, config_map("after", "1"))[0] in (201, 409))
    listed = api.call("GET", CONFIG_MAPS)
    assert [item["metadata"]["name"] for item in listed["items"]] == ["after", "before"], listed
    # If the store had no leader for long, the watch ends. Clients then list all objects and begin a new watch.
    seen = next(events, None)
    if not seen:
        events = api.watch(CONFIG_MAPS, listed["metadata"]["resourceVersion"])
    assert seen in (None, ("ADDED", "after", {"value": "1"})), seen
    api.call("POST", CONFIG_MAPS, config_map("later", "1"))
    assert next(events) == ("ADDED", "later", {"value": "1"})
    report(cluster, "the kube-apiserver reconnects to a restarted store")


def controllers(cluster):
    """A controller-manager and a scheduler become leaders, and create and assign the Pods of a Deployment."""
    api, scratch = cluster.api, cluster.scratch
    server = {"server": f"https://127.0.0.1:{cluster.port}", "insecure-skip-tls-verify": True}
    context = {"clusters": [{"name": "x", "cluster": server}], "users": [{"name": "x", "user": {"token": TOKEN}}]}
    context |= {"contexts": [{"name": "x", "context": {"cluster": "x", "user": "x"}}], "current-context": "x"}
    (scratch / "config").write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **context}))
    for name in ("kube-controller-manager", "kube-scheduler"):
        flags = f"--kubeconfig={scratch}/config", f"--cert-dir={scratch}", "--bind-address=127.0.0.1", f"--secure-port={free_port()}"
        cluster.start(name, cluster.programs / name, *flags)
    # The node exists only as an object, so the Pods never run.
    room, ready = {"cpu": "8", "memory": "8Gi", "pods": "9"}, {"type": "Ready", "status": "True"}
    api.call("POST", "/api/v1/nodes", {"metadata": {"name": "node"}, "status": {"allocatable": room, "conditions": [ready]}})
    template = {"metadata": {"labels": {"app": "tests"}}, "spec": pod("")["spec"]}
    spec = {"replicas": 3, "selector": {"matchLabels": {"app": "tests"}}, "template": template}
    api.call("POST", DEPLOYMENTS, {"metadata": {"name": "three"}, "spec": spec})
    places = ["node"] * 3
    wait_for("a node for each Pod", lambda: [item["spec"].get("nodeName") for item in api.call("GET", PODS)["items"]] == places)
    report(cluster, "a controller-manager and a scheduler create and assign Pods")


def timed(work, items):
    """Calls `work` for each item from concurrent threads, and returns the time of each call."""
    local = threading.local()

    def one(item):
        begun = time.perf_counter()
        work(local, item)
        return time.perf_counter() - begun

    with ThreadPoolExecutor(WRITERS) as pool:
        return list(pool.map(one, items))


def measure_all(clusters, count):
    """Prints the times of calls with each store."""
    times = {}

    def measure(what, work, items):
        for cluster in clusters:
            def call(local, item, cluster=cluster):
                api = local.__dict__.setdefault("api", Api(cluster.port))
                work(api, item)

            before = cluster.cost()[0]
            spent = timed(call, items)
            total = times.setdefault(what, {}).setdefault(cluster.name, [[], 0.0])
            total[0] += spent
            total[1] += cluster.cost()[0] - before

    def update(api, number):
        api.call("PATCH", f"{PODS}/p{number}", {"metadata": {"labels": {"app": "new"}}}, kind="application/merge-patch+json")

    size = count // TURNS
    for turn in range(TURNS):
        numbers = range(turn * size, (turn + 1) * size)
        measure("create a ConfigMap", lambda api, n: api.call("POST", CONFIG_MAPS, config_map(f"c{n}", "x" * 100)), numbers)
        measure("create a Pod", lambda api, n: api.call("POST", PODS, pod(f"p{n}")), numbers)
        measure("change a Pod", update, numbers)
    for cluster in clusters:
        listed = cluster.api.call("GET", PODS)
        assert len(listed["items"]) == size * TURNS
        cluster.listed = f"{PODS}?resourceVersionMatch=Exact&resourceVersion={listed['metadata']['resourceVersion']}"
    for _ in range(LISTS):
        for cluster in clusters:
            begun, before = time.perf_counter(), cluster.cost()[0]
            status, _ = cluster.api.raw("GET", cluster.listed, accept=PROTOBUF)
            assert status == 200
            total = times.setdefault(f"list {size * TURNS} Pods", {}).setdefault(cluster.name, [[], 0.0])
            total[0].append(time.perf_counter() - begun)
            total[1] += cluster.cost()[0] - before
    for turn in range(TURNS):
        numbers = range(turn * size, (turn + 1) * size)
        measure("delete a ConfigMap", lambda api, n: api.call("DELETE", f"{CONFIG_MAPS}/c{n}"), numbers)
    print("\n| ms | store | p50 | p99 | processor time of the store per call |\n|---|---|---|---|---|")
    for what, by_store in times.items():
        for name, (spent, cpu) in by_store.items():
            spent = sorted(spent)
            p50, p99 = (spent[int((len(spent) - 1) * part)] * 1000 for part in (0.5, 0.99))
            print(f"| {what} | {name} | {p50:.1f} | {p99:.1f} | {cpu * 1000 / len(spent):.2f} |")
    for cluster in clusters:
        print(f"{cluster.name}: {cluster.cost()[1]:.0f} MiB resident")


def main(apiserver, *programs):
    with tempfile.TemporaryDirectory(prefix="kube-") as scratch, ExitStack() as stack:
        # The test waits for a compaction. Measurements must read from the store and not from the cache.
        flags = ["--etcd-compaction-interval=2s" if len(programs) == 1 else "--feature-gates=ListFromCacheSnapshot=false"]
        places = [Path(scratch) / str(number) for number in range(len(programs))]
        clusters = [stack.enter_context(Cluster(apiserver, *pair, *flags)) for pair in zip(programs, places, strict=True)]
        if len(clusters) > 1:
            measure_all(clusters, int(os.environ.get("OBJECTS", "5000")))
        else:
            for part in (objects, leases, cache, pages, custom_kinds, outage, controllers):
                part(clusters[0])


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])

"""Tests that `ringbench kubernetes` sends the same requests as a kube-apiserver.

    kubernetes_requests.py KUBE_APISERVER RINGD RINGBENCH

Both send their requests through a recorder, which needs the Python package grpcio. Two requests have the same form if
they have the same method, the same fields and the same kinds of keys. Each form of the benchmark must also be a form of
the kube-apiserver, with objects of a similar size."""

import re
import socket
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import kube_apiserver as kube

NODES = "/api/v1/nodes"
NODE_LEASES = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases"
MERGE = {"kind": "application/merge-patch+json"}
# Each watch occupies a thread of the recorder. This is more than the number of watches.
THREADS = 1000
# The mean sizes of objects in requests of the same form differ by less than this factor.
SIMILAR = 2
# Marks fields whose exact integers belong to the form. Other integers are only distinguished as zero or not.
EXACT = "exact"
# The fields that are messages: in an operation of a transaction, and in the requests of each method.
OPERATION = {1: {}, 2: {}, 3: {}}
MESSAGES = {
    "/etcdserverpb.KV/Txn": {1: {2: EXACT}, 2: OPERATION, 3: OPERATION},
    "/etcdserverpb.Watch/Watch": {1: {}, 2: {}, 3: {}},
}
# The kube-apiserver of this test doesn't call this method, which is new in etcd 3.7, so its calls aren't compared.
STREAM = "/etcdserverpb.KV/RangeStream"


class Recorder(grpc.GenericRpcHandler):
    """A server that forwards all calls, and keeps their requests."""

    def __init__(self, target):
        sizes = [("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)]
        self.channel, self.requests = grpc.insecure_channel(target, sizes), []
        self.server = grpc.server(ThreadPoolExecutor(THREADS), [self], options=sizes)
        self.port = self.server.add_insecure_port("127.0.0.1:0")
        self.server.start()

    def service(self, call):
        """Returns the handler of a call, which doesn't decode messages."""

        def record(requests):
            for request in requests:
                self.requests.append((call.method, request))
                yield request

        def forward(requests, context):
            responses = self.channel.stream_stream(call.method)(record(requests))
            context.add_callback(responses.cancel)
            try:
                yield from responses
            except grpc.RpcError as error:
                context.abort(error.code(), error.details())

        return grpc.stream_stream_rpc_method_handler(forward)


class RecordedCluster(kube.Cluster):
    """A kube-apiserver that reaches its store through a recorder."""

    def start_store(self):
        store = super().start_store()
        kube.wait_for("the store", lambda: socket.create_connection(("127.0.0.1", self.client)).close() is None)
        self.recorder = Recorder(f"127.0.0.1:{self.client}")
        self.recorders = [*getattr(self, "recorders", []), self.recorder]
        self.client = self.recorder.port
        return store


def varint(message, at):
    """The integer at a position, and the position after it."""
    value = shift = 0
    while True:
        value |= (message[at] & 0x7F) << shift
        shift, at = shift + 7, at + 1
        if message[at - 1] < 0x80:
            return value, at


def fields(message):
    """The fields of a message with their integers or bytes."""
    at = 0
    while at < len(message):
        tag, at = varint(message, at)
        value, at = varint(message, at)
        if tag & 7 == 2:
            value, at = message[at : at + value], at + value
        yield tag >> 3, value


def form(message, messages, sizes):
    """The form of a message. Appends the sizes of the Kubernetes objects in it to `sizes`."""
    parts = []
    for number, value in fields(message):
        kind = messages.get(number)
        if isinstance(kind, dict):
            value = f"({form(value, kind, sizes)})"
        elif isinstance(value, int):
            value = value if kind == EXACT else min(value, 1)
        elif value.startswith((b"k8s\0", b"{")):
            sizes.append(len(value))
            value = "object"
        else:
            # The names of objects and namespaces differ.
            value = re.sub(r"(?<=/registry/)(leases|minions|pods|events)/.+", lambda key: re.sub("/[^/]+", "/*", key[0]), value.decode())
            value = "number" if value.isdigit() else value
        parts.append(f"{number}={value}")
    return " ".join(parts)


def forms(requests):
    """The forms of requests with the mean size of their objects."""
    found = {}
    for method, message in requests:
        sizes = []
        name = f"{method} {form(message, MESSAGES.get(method, {}), sizes)}"
        found.setdefault(name, []).extend(sizes)
    return {name: sum(sizes) / max(len(sizes), 1) for name, sizes in found.items()}


def node():
    """A node as a kubelet describes it, with 25 images."""
    conditions = [
        {"type": kind, "status": status, "reason": f"Kubelet{kind}", "message": f"kubelet has reported the condition {kind}",
         "lastHeartbeatTime": "2030-01-01T00:00:00Z", "lastTransitionTime": "2030-01-01T00:00:00Z"}
        for kind, status in (("MemoryPressure", "False"), ("DiskPressure", "False"), ("PIDPressure", "False"), ("Ready", "True"))
    ]
    room = {"cpu": "8", "memory": "32Gi", "pods": "110", "ephemeral-storage": "100Gi", "hugepages-1Gi": "0", "hugepages-2Mi": "0"}
    images = [
        {"names": [f"registry.example/team/image-{n:02}@sha256:{n:064x}", f"registry.example/team/image-{n:02}:v1.2.3"], "sizeBytes": 10**8}
        for n in range(25)
    ]
    labels = {f"node.kubernetes.io/label-{n}": f"value-{n}" for n in range(12)}
    addresses = [{"type": "InternalIP", "address": "10.0.0.1"}, {"type": "Hostname", "address": "node-1"}]
    status = {"conditions": conditions, "capacity": room, "allocatable": room, "images": images, "addresses": addresses}
    return {"metadata": {"name": "node-1", "labels": labels}, "status": status}


def use(api):
    """Sends the requests of kubelets, a scheduler and other clients."""
    api.call("POST", NODES, node())
    api.call("PATCH", f"{NODES}/node-1/status", {"status": {"phase": "Running"}}, **MERGE)
    kube.wait_for("the namespace of leases", lambda: api.raw("GET", "/api/v1/namespaces/kube-node-lease")[0] == 200)
    owner = {"apiVersion": "v1", "kind": "Node", "name": "node-1", "uid": "6ad1d5fd-9a92-4ab5-b9a1-8d4b4b7a1b63"}
    spec = {"holderIdentity": "node-1", "leaseDurationSeconds": 40, "renewTime": "2030-01-01T00:00:00.000000Z"}
    api.call("POST", NODE_LEASES, {"metadata": {"name": "node-1", "ownerReferences": [owner]}, "spec": spec})
    api.call("PATCH", f"{NODE_LEASES}/node-1", {"spec": {"renewTime": "2030-01-01T00:00:10.000000Z"}}, **MERGE)
    for name in "abc":
        api.call("POST", kube.PODS, kube.pod(name))
    about = {"kind": "Pod", "namespace": "default", "name": "a", "uid": owner["uid"], "fieldPath": "spec.containers{main}"}
    event = {"involvedObject": about, "reason": "Pulled", "message": "Container image is already present on the node", "type": "Normal"}
    api.call("POST", kube.EVENTS, {"metadata": {"name": "a.1"}, "source": {"component": "kubelet", "host": "node-1"}, **event})
    version = api.call("GET", kube.PODS)["metadata"]["resourceVersion"]
    # With ListFromCacheSnapshot=false, lists of an exact resource version are read from the store, not from the cache.
    page = api.call("GET", f"{kube.PODS}?limit=1&resourceVersion={version}&resourceVersionMatch=Exact")
    api.call("GET", f"{kube.PODS}?limit=1&continue={page['metadata']['continue']}")
    api.call("PATCH", f"{kube.PODS}/a/status", {"status": {"phase": "Running"}}, **MERGE)
    api.call("DELETE", f"{kube.PODS}/a")


def main(apiserver, ringd, ringbench):
    with tempfile.TemporaryDirectory(prefix="kube-") as scratch:
        flags = "--feature-gates=ListFromCacheSnapshot=false", "--etcd-compaction-interval=2s"
        with RecordedCluster(apiserver, ringd, Path(scratch) / "ringd", *flags) as cluster:
            use(cluster.api)

            def is_compacted():
                return any(method.endswith("Compact") for method, _ in cluster.recorder.requests)

            kube.wait_for("a compaction", is_compacted)
            recorded = forms([*cluster.recorder.requests])
            # The benchmark needs a server without data.
            place = Path(scratch) / "benchmark"
            place.mkdir()
            cluster.client, cluster.peer, cluster.scratch = kube.free_port(), kube.free_port(), place
            RecordedCluster.start_store(cluster)
            load = "--nodes=3", "--pods-per-node=1", "--pod-lifetime=3s", "--compaction-interval=1s", "--warmup=0", "--duration=10s"
            target = f"--target=http://127.0.0.1:{cluster.client}"
            subprocess.run([ringbench, "kubernetes", target, *load, "--restart-apiserver", "--ignore-quota"], check=True)
            # Unlike a kube-apiserver, the benchmark first counts all objects and all keys, and then creates several in each transaction.
            # These requests aren't compared.
            sent = forms(request for request in cluster.recorder.requests[2:] if not creates_several(*request))
            for recorder in cluster.recorders:
                recorder.server.stop(None)
    unknown = {name for name in sent if name not in recorded and not name.startswith(STREAM)}
    similar = [name for name in sorted(recorded) if re.search("/registry/(leases|minions|pods|events)", name)]
    assert not unknown, "\n".join(["a kube-apiserver sends no such requests:", *sorted(unknown), "but these:", *similar])
    sizes = {name: (size, recorded[name]) for name, size in sent.items() if size}
    wrong = {name: pair for name, pair in sizes.items() if not 1 / SIMILAR < pair[0] / pair[1] < SIMILAR}
    assert not wrong, f"sizes of objects, and those of a kube-apiserver: {wrong}"
    # Five forms contain objects: updates of leases, nodes and pods, and creations of pods and events.
    assert len(sizes) == 5, sizes
    print(f"ok: ringbench sends requests of {len(sent)} forms like a kube-apiserver")


def creates_several(method, message):
    """Whether a transaction creates several objects."""
    return method.endswith("Txn") and [number for number, _ in fields(message)].count(1) > 1


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    main(*sys.argv[1:])

#!/usr/bin/env python3
"""Tests the manifest and the chart for Kubernetes. `kubernetes.sh` installs the requirements and runs this script.

The script checks both with Helm and the schemas of Kubernetes. Then it runs the pods of the chart as containers, and tests a first
start, an update, a lost volume, a crash of all pods, a pod without the secret, a new member and a copy of the cluster.
Usage: kubernetes.py IMAGE_ARCHIVE [PACKAGED_CHART]"""

import base64
import http.client
import itertools
import json
import os
import re
import threading
import time
from pathlib import Path

import kubernetes_validate
import yaml
from containers import Engine, Image, in_namespaces, run, wait_for

SOURCES = Path(__file__).resolve().parents[2] / "tools/packaging/kubernetes"
CHART = SOURCES / "chart"
NAMESPACE = "default"
# The oldest and the newest supported version.
VERSIONS = ["1.27.0", "1.37.0"]
# A published secret would protect nothing.
OF_MANIFEST = {"peerSecret": "none"}
WRITERS = 3
# The number of acknowledged writes before the next step of an update.
WRITES = 50
# The time limit of requests in seconds. The address of a removed pod doesn't respond at all.
CLIENT_TIMEOUT = 3


def render(values=None, name="ringd", chart=CHART, options=()):
    text = run("helm", "template", name, chart, "--namespace", NAMESPACE, "--values", "-", *options, input=json.dumps(values or {}))
    return re.sub(r"^# Source: .*\n", "", text, flags=re.M).removeprefix("---\n").strip() + "\n"


def check_files(chart):
    """Checks that the manifest equals the chart, that both match the schemas, and that both protect the peer port."""
    run("helm", "lint", "--strict", chart)
    manifest = (SOURCES / "ringd.yaml").read_text()
    all_settings = {
        "replicas": 5,
        "storageClass": "fast",
        "args": ["--quota-backend-bytes=4294967296"],
        "passwordSecret": "ringd-root",
        "passwordKey": "etcd-root-password",
        "peerSecret": "ringd-members",
        "networkPolicy": False,
        "restoreClaim": "ringd-restore",
        "seccompProfile": {"type": "Localhost", "localhostProfile": "ringd.json"},
    }
    for text, version in itertools.product([manifest, render(chart=chart), render(all_settings, "true", chart)], VERSIONS):
        for document in yaml.safe_load_all(text):
            kubernetes_validate.validate(document, version, strict=True)
    assert manifest == render(OF_MANIFEST, chart=chart), "ringd.yaml differs from the chart: run kubernetes.sh --render"

    # Values of a release that had neither setting.
    upgraded = render({"peerSecret": None, "networkPolicy": None}, chart=chart, options=["--is-upgrade"])
    assert upgraded == manifest, "after an upgrade that adds a secret, the first new pod would be alone"
    for text in [manifest, render(chart=chart)]:
        rules = objects(text)["NetworkPolicy", "ringd"]["spec"]["ingress"]
        (rule,) = (rule for rule in rules if any(port["port"] <= 2380 <= port.get("endPort", port["port"]) for port in rule["ports"]))
        assert rule["from"] == [{"podSelector": {"matchLabels": {"app": "ringd"}}}], rule


def objects(text):
    """The objects of a manifest by kind and name."""
    return {(found["kind"], found["metadata"]["name"]): found for found in yaml.safe_load_all(text)}


class StatefulSet:
    """Runs the pods of a StatefulSet."""

    def __init__(self, engine, manifest):
        self.engine = engine
        self.volumes, self.pods, self.serving = {}, {}, {}
        # The directories of the volumes that all pods share, by their names in the pod.
        self.shared = {}
        self.apply(manifest)

    def apply(self, manifest):
        """Uses this manifest for pods that are started later."""
        (found,) = (found for (kind, _), found in manifest.items() if kind == "StatefulSet")
        self.own_name, self.spec = found["metadata"]["name"], found["spec"]
        self.template = self.spec["template"]["spec"]
        (self.container,) = self.template["containers"]
        self.members = range(self.spec["replicas"])
        peers = manifest["Service", self.spec["serviceName"]]["spec"]
        assert peers["clusterIP"] == "None" and peers["publishNotReadyAddresses"], "pods that are not ready need names"
        assert self.spec["podManagementPolicy"] == "Parallel", "the first pod waits for the second one"

        # Like Helm in a cluster, this keeps an existing secret.
        for volume in self.template.get("volumes", []):
            if "secret" in volume and volume["name"] not in self.shared:
                self.shared[volume["name"]] = directory = self.engine.volume("/nowhere", volume["name"])
                for key, value in manifest["Secret", volume["secret"]["secretName"]]["data"].items():
                    (directory / key).write_bytes(base64.b64decode(value))
                    os.chown(directory / key, 0, self.template["securityContext"]["fsGroup"])
                    (directory / key).chmod(volume["secret"]["defaultMode"])

    def new_volume(self, ordinal):
        """Creates an empty volume with the group of the manifest."""
        volume = self.engine.volume("/nowhere", f"{self.own_name}-{ordinal}")
        os.chown(volume, 0, self.template["securityContext"]["fsGroup"])
        volume.chmod(0o2775)
        self.volumes[ordinal] = volume

    def start(self, ordinal):
        """Starts a pod with a new address."""
        if ordinal not in self.volumes:
            self.new_volume(ordinal)
        name = f"{self.own_name}-{ordinal}"
        fields = {"metadata.name": name, "metadata.namespace": NAMESPACE}
        env = {entry["name"]: fields[entry["valueFrom"]["fieldRef"]["fieldPath"]] for entry in self.container["env"]}
        volumes = self.shared | {"data": self.volumes[ordinal]}
        self.pods[ordinal] = self.engine.start(
            name,
            [re.sub(r"\$\((\w+)\)", lambda found: env[found[1]], word) for word in self.container["args"]],
            env=env,
            volumes={mount["mountPath"]: volumes[mount["name"]] for mount in self.container["volumeMounts"]},
            names=[f"{name}.{self.spec['serviceName']}.{NAMESPACE}.svc"],
            user=self.template["securityContext"]["runAsUser"],
            group=self.template["securityContext"]["runAsGroup"],
            read_only=self.container["securityContext"]["readOnlyRootFilesystem"],
            capabilities=[],
        )

    def passes(self, ordinal, which):
        """Whether a pod passes a probe of the manifest."""
        probe = self.container[which]
        ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        request = probe["httpGet"]
        return self.pods[ordinal].responds(request["path"], ports[request["port"]], probe.get("timeoutSeconds", 1))

    def wait_until_ready(self, ordinals):
        for ordinal in ordinals:
            pod = self.pods[ordinal]

            def ready():
                assert not pod.has_ended(), f"{pod.id} exited"
                return self.passes(ordinal, "readinessProbe")

            try:
                wait_for(f"{pod.id} to be ready", ready)
            except AssertionError as error:
                logs = "\n".join(f"--- {other.id}\n{other.log_text()}" for other in self.pods.values())
                raise AssertionError(f"{error}\n{logs}") from None
            assert self.passes(ordinal, "livenessProbe"), f"{pod.id} is ready, but fails the liveness probe"
            self.serving[ordinal] = pod

    def stop(self, ordinal):
        """Stops a pod, which must end within the grace period."""
        del self.serving[ordinal]
        pod = self.pods.pop(ordinal)
        code = pod.stop(self.template["terminationGracePeriodSeconds"])
        assert code == 0, f"{pod.id} ended with {code}: {pod.log_text()}"

    def kill(self, ordinals):
        for ordinal in ordinals:
            self.serving.pop(ordinal, None)
            self.pods.pop(ordinal).remove()

    def stored(self, ordinal, quorum):
        """The keys and values that the clients have written, as one member returns them."""
        target = f"/v2/keys/load?recursive=true&quorum={json.dumps(quorum)}"
        status, body = self.pods[ordinal].request("GET", target, limit=60)
        assert status == 200, body
        return {node["key"]: node["value"] for node in json.loads(body)["node"].get("nodes", [])}


class Load:
    """Clients that write through the service, and record the acknowledged writes."""

    def __init__(self, cluster):
        self.cluster, self.stopping, self.acknowledged = cluster, threading.Event(), {}
        self.threads = [threading.Thread(target=self.write, args=[writer], daemon=True) for writer in range(WRITERS)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stopping.set()
        for thread in self.threads:
            thread.join()

    def write(self, writer):
        turns = itertools.count(writer)
        for number in itertools.count():
            while not self.put(f"/load/{writer}-{number}", str(number), next(turns)):
                if self.stopping.is_set():
                    return
                time.sleep(0.01)

    def put(self, key, value, turn):
        """Sends a write to a ready pod, chosen round-robin by `turn`. Returns whether the write was acknowledged and the
        load is not stopping."""
        ready = list(self.cluster.serving.values())
        try:
            status, _ = ready[turn % len(ready)].request("PUT", f"/v2/keys{key}", f"value={value}", limit=CLIENT_TIMEOUT)
        except (OSError, http.client.HTTPException):
            return False
        if status in (200, 201):
            self.acknowledged[key] = value
        return status in (200, 201) and not self.stopping.is_set()

    def wait_for_writes(self):
        before = len(self.acknowledged)
        wait_for("acknowledged writes", lambda: len(self.acknowledged) >= before + WRITES)


def readme_example(engine, chart):
    """Uses one member, because the example doesn't repeat a write that an election interrupts on a busy machine."""
    single = StatefulSet(engine, objects(render({"replicas": 1}, "example", chart)))
    single.start(0)
    single.wait_until_ready([0])
    single.pods[0].run_readme_example()
    single.kill([0])
    print("ok the README's example with the chart")


def copy_cluster(engine, chart, source):
    """Follows the steps for another chart's cluster: a snapshot on a claim, and `ringctl migrate` for the later writes."""
    endpoint = f"--endpoints=http://{source.address}:2379"
    claim = engine.volume("/var/lib/ringd", "restore")

    def ringctl(*words):
        job = engine.start("job", ["ringctl", *words], env={"ETCDCTL_API": "3"}, volumes={"/restore": claim})
        assert job.wait() == 0, job.log_text()
        job.remove()
        return job.log_text()

    ringctl(endpoint, "put", "early", "1")
    ringctl(endpoint, "migrate", "--save", "/restore/snapshot.db")
    ringctl(endpoint, "put", "late", "2")

    copy = StatefulSet(engine, objects(render({"restoreClaim": "ringd-restore"}, "copy", chart)))
    copy.shared["restore"] = claim
    for ordinal in copy.members:
        copy.start(ordinal)
    copy.wait_until_ready(copy.members)
    ringctl(endpoint, "migrate", "--once", f"http://{copy.pods[0].address}:2379")

    # The file is outdated by now.
    copy.kill([1])
    copy.new_volume(1)
    copy.start(1)
    copy.wait_until_ready([1])
    assert ringctl(f"--endpoints=http://{copy.pods[1].address}:2379", "get", "", "--prefix").split() == ["early", "1", "late", "2"]
    print("a new cluster started with the data of another one")


def main(scratch, archive, chart=CHART):
    check_files(chart)
    print("the manifest equals the chart, and is valid for Kubernetes", " and ".join(VERSIONS))
    with Engine(Image(archive, scratch), scratch) as engine:
        readme_example(engine, chart)

        cluster = StatefulSet(engine, objects(render(chart=chart)))
        # The first pods can't find the others yet.
        for ordinal in reversed(cluster.members):
            cluster.start(ordinal)
            time.sleep(1)
        cluster.wait_until_ready(cluster.members)
        print("pods that start in any order form one cluster")

        with Load(cluster) as load:
            load.wait_for_writes()
            for ordinal in reversed(cluster.members):
                cluster.stop(ordinal)
                load.wait_for_writes()
                cluster.start(ordinal)
                cluster.wait_until_ready([ordinal])
                load.wait_for_writes()
        check = lambda found: [key for key, value in load.acknowledged.items() if found.get(key) != value]
        lost = check(cluster.stored(0, quorum=True))
        assert not lost, f"{len(lost)} acknowledged writes are lost: {lost[:5]}"
        print(f"an update of all pods under load lost none of {len(load.acknowledged)} writes")

        # The clients have stopped, so the new member must have all acknowledged writes.
        cluster.kill([1])
        cluster.new_volume(1)
        cluster.start(1)
        cluster.wait_until_ready([1])
        lost = check(cluster.stored(1, quorum=False))
        assert not lost, f"the new volume lacks {len(lost)} writes: {lost[:5]}"
        assert "rejoining the existing cluster" in cluster.pods[1].log_text()
        print("a pod with a new volume received all data from the others")

        cluster.kill(cluster.members)
        for ordinal in cluster.members:
            cluster.start(ordinal)
        cluster.wait_until_ready(cluster.members)
        lost = check(cluster.stored(2, quorum=True))
        assert not lost, f"{len(lost)} acknowledged writes are lost: {lost[:5]}"
        print("a crash of all pods lost no write")

        cluster.stop(2)
        stranger = StatefulSet(engine, objects(render(OF_MANIFEST, chart=chart)))
        stranger.volumes[2] = cluster.volumes[2]
        stranger.start(2)
        wait_for("a rejection", lambda: "--ringd-peer-secret-file" in cluster.pods[0].log_text())
        assert not stranger.passes(2, "readinessProbe")
        for probe in ["startupProbe", "livenessProbe"]:
            wait_for(f"a member that waits for its cluster to pass the {probe}", lambda: stranger.passes(2, probe))
        stranger.kill([2])
        cluster.start(2)
        cluster.wait_until_ready([2])
        print("a pod without the secret is no member")

        cluster.apply(objects(render({"replicas": 4}, chart=chart)))
        cluster.start(3)
        added = ["ringctl", "member", "add", "ringd-3", "http://ringd-3.ringd-peers.default.svc:2380"]
        wait_for("the fourth member to be added", lambda: cluster.pods[0].execute(*added)[0] == 0)
        cluster.wait_until_ready([3])
        lost = check(cluster.stored(3, quorum=False))
        assert not lost, f"the fourth member lacks {len(lost)} writes: {lost[:5]}"
        print("a fourth member joined")

        copy_cluster(engine, chart, cluster.pods[0])


if __name__ == "__main__":
    in_namespaces(main, "the test of the manifest")

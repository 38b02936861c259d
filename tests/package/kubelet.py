#!/usr/bin/env python3
"""Lets a real kubelet and containerd replace etcd in kubeadm's static pod, with the manual's changes. Usage: kubelet.py RELEASE

The kubelet runs without an apiserver. etcd's image is made from Debian's etcd 3.5."""

import json
import re
import shutil
import sys
import tempfile
from pathlib import Path

from guests import CLIENTS, Guest, blocks, only, run, wait_for

ADDRESS = "10.0.1.10"
CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example/pause:1"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {SystemdCgroup = true}
"""
KUBELET = """apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
staticPodPath: /etc/kubernetes/manifests
cgroupDriver: systemd
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
resolvConf: ""
makeIPTablesUtilChains: false
"""
KUBEADM = f"""apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.34.3
etcd: {{local: {{imageRepository: registry.example, imageTag: 3.5.30}}}}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: {ADDRESS}}}
nodeRegistration: {{name: guest, criSocket: "unix:///run/containerd/containerd.sock"}}
patches: {{directory: /srv/patches}}
"""
PKI = "/etc/kubernetes/pki/etcd"
ETCDCTL = f"ETCDCTL_API=3 ringctl --endpoints https://{ADDRESS}:2379 --dial-timeout 10m --command-timeout 10m --cacert {PKI}/ca.crt"
ETCDCTL += f" --cert {PKI}/healthcheck-client.crt --key {PKI}/healthcheck-client.key"
CTR = "ctr --namespace k8s.io"


def build_image(scratch, name, tag, program, command):
    """Writes an image with one program, and with the libraries of this machine that it needs."""
    tree = scratch / name
    libraries = re.findall(r"/\S+", run("sh", "-c", 'ldd "$0" || true', program))
    for source, path in [(program, f"/usr/bin/{program.name}"), *zip(libraries, libraries, strict=True)]:
        target = tree / "files" / path.lstrip("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, target)
    (tree / "Containerfile").write_text(f"FROM scratch\nCOPY files /\nENV PATH=/usr/bin\nCMD {json.dumps(command)}\n")

    buildah = ["buildah", "--root", scratch / "store", "--runroot", scratch / "run", "--storage-driver", "vfs"]
    run(*buildah, "bud", "--isolation", "chroot", "--tag", name, tree)
    run(*buildah, "push", name, f"docker-archive:{tree}.image:registry.example/{name}:{tag}")
    return f"{tree}.image"


class Node:
    """The guest, and the keys that its member must have."""

    def __init__(self, guest):
        self.guest, self.keys = guest, []

    def ask(self, path):
        code, output = self.guest.attempt(f"curl -fsk https://127.0.0.1:10250{path}")
        return output if code == 0 else None

    def ready_pod(self, image):
        for pod in json.loads(self.ask("/pods") or "{}").get("items") or []:
            (status,) = pod["status"].get("containerStatuses") or [{}]
            if pod["spec"]["containers"][0]["image"] == image and status.get("ready"):
                return pod
        return None

    def successes(self, pod, probe):
        labels = rf'pod_uid="{pod["metadata"]["uid"]}",probe_type="{probe}",result="successful"'
        found = re.search(rf"^prober_probe_total{{.*{labels}}} (\d+)", self.ask("/metrics/probes"), re.M)
        return int(found[1]) if found else 0

    def start(self, step, tag, patch):
        """Writes kubeadm's manifest with a patch, and waits for its pod."""
        self.guest.write("/srv/patches/etcd.yaml", patch)
        self.guest.run("kubeadm init phase etcd local --config kubeadm.yaml")
        self.expect(step, tag)

    def expect(self, step, tag):
        """Checks that the pod passes all probes without a restart, and has all keys. Adds another key."""
        image = f"registry.example/etcd:{tag}"
        pod = wait_for(f"a ready pod with {image}", lambda: self.ready_pod(image))
        before = self.successes(pod, "Liveness")
        wait_for("two more liveness probes", lambda: self.successes(pod, "Liveness") >= before + 2)
        assert self.successes(pod, "Startup") and self.successes(pod, "Readiness")
        assert self.ready_pod(image)["status"]["containerStatuses"] == pod["status"]["containerStatuses"]

        assert self.guest.run(f"{ETCDCTL} get --prefix --keys-only step").split() == self.keys
        self.keys.append(f"step{len(self.keys)}")
        self.guest.run(f"{ETCDCTL} put {self.keys[-1]} value")
        print(f"ok {step}")


def main(release):
    (patch,) = blocks("etcd.md", "kubeadm's static pods", "yaml")
    image = only(release, "ringd-image-*.oci.tar")
    version = image.name.removeprefix("ringd-image-").removesuffix(".oci.tar")
    patch, no_patch = patch.replace("VERSION", version), "metadata: {labels: {program: etcd}}\n"

    with tempfile.TemporaryDirectory() as name:
        scratch = Path(name)
        files = [image, only(release, "ringd_*_amd64.deb"), CLIENTS / "kubelet/bin/kubelet", CLIENTS / "kubelet/bin/kubeadm"]
        files.append(build_image(scratch, "etcd", "3.5.30", CLIENTS / "etcd-3.5/etcd", ["etcd"]))
        files.append(build_image(scratch, "pause", "1", CLIENTS / "debian-12/bin/busybox", ["busybox", "sleep", "1000000"]))

        with Guest("debian-12", scratch, files, memory_mib=1536) as guest:
            guest.write("/etc/containerd/config.toml", CONTAINERD)
            guest.write("/srv/kubelet.yaml", KUBELET)
            guest.write("/srv/kubeadm.yaml", KUBEADM)
            guest.run(f"""systemctl disable --now etcd; rm -r /var/lib/etcd; systemctl restart containerd
                ip address add {ADDRESS}/32 dev lo; dpkg -i ringd_*.deb; mkdir -p patches /etc/kubernetes/manifests
                for file in *.image; do {CTR} images import $file; done
                {CTR} images import --base-name registry.example/etcd {image.name}
                for name in ca server peer healthcheck-client; do kubeadm init phase certs etcd-$name --config kubeadm.yaml; done
                systemd-run --unit kubelet /srv/kubelet --config /srv/kubelet.yaml --node-ip {ADDRESS}""")

            node = Node(guest)
            node.start("etcd runs as a static pod", "3.5.30", no_patch)
            report = guest.run('RINGD_TAKEOVER=manual ringd --check-process "$(pidof etcd)"')
            assert "etcd's directory:" in report and "--data-dir=/var/lib/etcd" in report, report

            node.start("ringd replaces etcd", version, patch)
            node.start("etcd is back", "3.5.30", no_patch)
            node.start("ringd replaces etcd again", version, patch)
            guest.run(f"{ETCDCTL} takeover --yes")
            node.expect("ringd has taken over", version)


if __name__ == "__main__":
    main(*sys.argv[1:])

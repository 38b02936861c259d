"""Tests ringd with the configurations for kubeadm in the manual: as an external etcd, and as a static pod.

    kubeadm.py KUBEADM RINGD

Because kubeadm uses fixed ports and paths, the test runs in new namespaces for mounts and networks, which needs
root."""

import json
import os
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

MANUAL = Path(__file__).resolve().parents[2] / "tools/manual/src/kubernetes.md"
ADDRESS = "10.0.1.10"
# The time limit of each wait, in seconds.
PATIENCE = 60
NODE = f"""---
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: {ADDRESS}}}
nodeRegistration: {{name: node1, criSocket: unix:///none.sock}}
"""


def run(*command, **options):
    """Runs a program, and returns its exit code and its output."""
    done = subprocess.run([str(word) for word in command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                          timeout=PATIENCE, check=False, **options)
    return done.returncode, done.stdout


class Ringd:
    """A running server."""

    def __init__(self, program, *flags):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
        self.process = subprocess.Popen([program, *flags], env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
                                        stderr=subprocess.STDOUT, text=True)

    def wait_for(self, url):
        """Waits until a GET request succeeds, and returns the response."""
        end = time.monotonic() + PATIENCE
        while time.monotonic() < end and self.process.poll() is None:
            try:
                return urllib.request.urlopen(url, timeout=5).read().decode()
            except OSError:
                time.sleep(0.1)
        self.process.kill()
        raise AssertionError(f"no response from {url}:\n{self.process.stdout.read()}")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.communicate()


def accepts_external_cluster(kubeadm, ringd, scratch, example):
    """kubeadm checks the version of an external etcd before it does anything else."""
    example = re.sub(r"endpoints: .*", "endpoints: [http://127.0.0.1:2379]", example)
    example = re.sub(r" +(ca|cert|key)File: .*\n", "", example)
    (scratch / "external.yaml").write_text(example + NODE)
    with Ringd(ringd, f"--data-dir={scratch}/external") as server:
        version = json.loads(server.wait_for("http://127.0.0.1:2379/version"))["etcdserver"]
        environment = os.environ | {"KUBEADM_INIT_DRYRUN_DIR": str(scratch)}
        _, output = run(kubeadm, "init", "phase", "preflight", "--dry-run", "--config", scratch / "external.yaml", env=environment)
    # Other checks fail, because this machine isn't prepared for Kubernetes.
    assert "[preflight]" in output, output
    assert "ExternalEtcd" not in output, output
    print(f"ok kubeadm accepts an external cluster with version {version}")


def runs_as_static_pod(kubeadm, ringd, scratch, example, patch):
    """Starts ringd with the command in kubeadm's manifest for etcd, and waits until the probes succeed."""
    root = scratch / "root"
    patches = root / "etc/kubernetes/patches"
    patches.mkdir(parents=True)
    (patches / "etcd.yaml").write_text(patch)
    (root / "kubeadm.yaml").write_text(example.replace("\npatches:", NODE.split("InitConfiguration")[1] + "patches:"))
    for phase in (["certs", "all"], ["etcd", "local"]):
        code, output = run(kubeadm, "init", "phase", *phase, "--config=/kubeadm.yaml", f"--rootfs={root}")
        assert code == 0, output
    manifest = (root / "etc/kubernetes/manifests/etcd.yaml").read_text()
    assert "image: registry.example/etcd:0.6.0\n" in manifest and "runAsUser: 0\n" in manifest, manifest
    flags = [flag.replace("=/", f"={root}/") for flag in re.findall(r"^ +- (--.+)$", manifest, re.MULTILINE)]
    paths = set(re.findall(r"^ +path: (/\w+z)$", manifest, re.MULTILINE))
    assert len(flags) > 10 and paths, manifest
    with Ringd(ringd, *flags) as server:
        for path in paths:
            server.wait_for(f"http://127.0.0.1:2381{path}")
    print(f"ok ringd runs as a static pod of kubeadm and passes the probes {sorted(paths)}")


def main(kubeadm, ringd):
    for command in (["ip", "link", "set", "lo", "up"], ["ip", "address", "add", f"{ADDRESS}/32", "dev", "lo"]):
        code, output = run(*command)
        assert code == 0, output
    external, static, patch = re.findall(r"```yaml\n(.*?)```", MANUAL.read_text(), re.DOTALL)
    with tempfile.TemporaryDirectory() as scratch:
        accepts_external_cluster(kubeadm, ringd, Path(scratch), external)
        runs_as_static_pod(kubeadm, ringd, Path(scratch), static, patch)


if __name__ == "__main__":
    namespaces = ["unshare", "--mount", "--net"]
    if sys.argv[1] == "--inside":
        main(*sys.argv[2:])
    elif run(*namespaces, "true")[0] != 0:
        print("skipped kubeadm.py: namespaces are not permitted here")
    else:
        programs = [str(Path(program).absolute()) for program in sys.argv[1:]]
        sys.exit(subprocess.call([*namespaces, sys.executable, __file__, "--inside", *programs]))

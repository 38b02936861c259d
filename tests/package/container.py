#!/usr/bin/env python3
"""Runs the image like an image of etcd: with the default seccomp profile, which refuses io_uring, with 64 KiB of
lockable memory, and as an ordinary user. Usage: container.py TARGET/packages/ringd-image.tar"""

import json
import os
import re
import shlex

from containers import Engine, Image, default_profile, in_namespaces

IMAGE_BYTES_MAX = 30_000_000
EPERM = 1

# Configurations from public scripts and compose files for images of etcd: the command, variables, the path of a volume,
# and a health check. HOST is the address of the container.
ETCD_CONFIGURATIONS = {
    "quay-docs": dict(
        command="/usr/local/bin/etcd --data-dir=/etcd-data --name node1 --initial-advertise-peer-urls http://HOST:2380 "
        "--listen-peer-urls http://0.0.0.0:2380 --advertise-client-urls http://HOST:2379 "
        "--listen-client-urls http://0.0.0.0:2379 --initial-cluster node1=http://HOST:2380",
        volume="/etcd-data",
    ),
    "gcr-release-notes": dict(
        command="/usr/local/bin/etcd --name s1 --data-dir /etcd-data --listen-client-urls http://0.0.0.0:2379 "
        "--advertise-client-urls http://0.0.0.0:2379 --listen-peer-urls http://0.0.0.0:2380 "
        "--initial-advertise-peer-urls http://0.0.0.0:2380 --initial-cluster s1=http://0.0.0.0:2380 "
        "--initial-cluster-token tkn --initial-cluster-state new --log-level info --logger zap --log-outputs stderr",
        check="/usr/local/bin/etcdctl endpoint health",
    ),
    "milvus-compose": dict(
        command="etcd -advertise-client-urls=http://127.0.0.1:2379 -listen-client-urls http://0.0.0.0:2379 --data-dir /etcd",
        env="ETCD_AUTO_COMPACTION_MODE=revision ETCD_AUTO_COMPACTION_RETENTION=1000 ETCD_QUOTA_BACKEND_BYTES=4294967296 "
        "ETCD_SNAPSHOT_COUNT=50000",
        volume="/etcd",
        check="etcdctl endpoint health",
    ),
    "old-port": dict(
        command="etcd --listen-client-urls http://0.0.0.0:4001 --advertise-client-urls http://127.0.0.1:4001",
        port=4001,
        check="etcdctl --endpoints http://127.0.0.1:4001 cluster-health",
    ),
    "bitnami-advertised": dict(
        env="ALLOW_NONE_AUTHENTICATION=yes ETCD_ADVERTISE_CLIENT_URLS=http://bitnami-advertised:2379",
        volume="/bitnami/etcd",
        check="etcdctl --endpoints http://bitnami-advertised:2379 set /message Hello",
    ),
    "bitnami-listeners": dict(
        env="ALLOW_NONE_AUTHENTICATION=yes ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379,http://0.0.0.0:4001 ETCDCTL_API=3",
        port=4001,
        check="etcdctl endpoint health",
    ),
    "bitnami-password": dict(
        env="ETCD_ROOT_PASSWORD=s3cret ETCD_DATA_DIR=/bitnami/etcd/data",
        volume="/bitnami/etcd",
        check="etcdctl --username root:s3cret set /message Hello",
        status=401,
    ),
    "patroni-compose": dict(
        command="etcd --name etcd1 --initial-advertise-peer-urls http://patroni-compose:2380",
        env="ETCD_LISTEN_PEER_URLS=http://0.0.0.0:2380 ETCD_LISTEN_CLIENT_URLS=http://0.0.0.0:2379 "
        "ETCD_INITIAL_CLUSTER=etcd1=http://patroni-compose:2380 ETCD_INITIAL_CLUSTER_STATE=new "
        "ETCD_INITIAL_CLUSTER_TOKEN=tutorial ETCD_UNSUPPORTED_ARCH=arm64",
    ),
}


def expect(found, wanted, container):
    assert found == wanted, f"{container.id}: {found!r}, not {wanted!r}\n{container.log_text()}"


def ring(container):
    """`io_uring` or `epoll`."""
    return re.search(r'ringd_ring\{kind="(\w+)"\}', container.request("GET", "/metrics")[1])[1]


def default_settings(engine):
    """Starts without settings, like in the README and compose.yaml, and restarts with the same volume."""
    first = engine.start("ringd", read_only=True)
    first.wait_until_ready()
    first.run_readme_example()
    print("ok the README's example with the image")
    expect(first.request("PUT", "/v2/keys/kept", "value=1")[0], 201, first)
    expect(ring(first), "epoll", first)
    members = json.loads(first.request("GET", "/v2/members")[1])["members"]
    expect(members[0]["clientURLs"], ["http://ringd:2379"], first)
    code, output = first.execute("etcdctl", "cluster-health")
    expect((code, output.splitlines()[-1]), (0, "cluster is healthy"), first)
    expect(first.execute("ringctl", "get", "/kept"), (0, "1\n"), first)
    expect(first.execute("ringwal", "stat", "default.etcd")[0], 0, first)
    expect(first.stop(), 0, first)

    # The new container has another name and address. Its seccomp profile refuses io_uring with another error.
    second = engine.start("renamed", volumes=first.volumes, read_only=True, seccomp=default_profile(EPERM))
    second.wait_until_ready()
    expect(json.loads(second.request("GET", "/v2/keys/kept")[1])["node"]["value"], "1", second)
    # A client in another container uses the name.
    other = engine.start("client", ["etcdctl", "--endpoints", "http://renamed:2379", "set", "/message", "Hello"])
    expect((other.wait(), other.log_text()), (0, "Hello\n"), other)
    other.remove()
    expect(second.stop(), 0, second)

    # The profile in the labels of the image permits io_uring.
    profile = json.loads(engine.image.config["Labels"]["io.containers.seccomp.profile"])
    third = engine.start("allowed", volumes=first.volumes, seccomp=profile, memlock=8 << 20)
    third.wait_until_ready()
    expect(ring(third), "io_uring", third)
    expect(third.stop(), 0, third)


def etcd_configuration(engine, name, command=None, env="", volume=None, check=None, port=2379, status=200):
    """Starts a configuration for an image of etcd, and with a volume starts it again."""
    volumes = {volume: engine.volume(volume, name)} if volume else {}
    variables = dict(pair.split("=", 1) for pair in env.split())
    for _ in range(2 if volume else 1):
        args = shlex.split(command.replace("HOST", engine.next_address())) if command else None
        container = engine.start(name, args, env=variables, volumes=volumes)
        container.wait_until_ready(port)
        expect(container.request("GET", "/v2/keys/", port=port)[0], status, container)
        if check:
            code, output = container.execute(*shlex.split(check))
            assert code == 0, f"{container.id}: {check} ended with {code}: {output}\n{container.log_text()}"
        expect(container.stop(), 0, container)


def three_members(engine):
    """Starts the three services of the compose files for Bitnami's image."""
    names = ["etcd1", "etcd2", "etcd3"]
    shared = {
        "ALLOW_NONE_AUTHENTICATION": "yes",
        "ETCD_LISTEN_PEER_URLS": "http://0.0.0.0:2380",
        "ETCD_LISTEN_CLIENT_URLS": "http://0.0.0.0:2379",
        "ETCD_INITIAL_CLUSTER_TOKEN": "etcd-cluster",
        "ETCD_INITIAL_CLUSTER": ",".join(f"{name}=http://{name}:2380" for name in names),
        "ETCD_INITIAL_CLUSTER_STATE": "new",
    }
    own = lambda name: {
        "ETCD_NAME": name,
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": f"http://{name}:2380",
        "ETCD_ADVERTISE_CLIENT_URLS": f"http://{name}:2379",
    }
    members = [engine.start(name, env=shared | own(name)) for name in names]
    for member in members:
        member.wait_until_ready()
    code, output = members[1].execute("etcdctl", "cluster-health")
    expect((code, output.count("is healthy: got healthy result")), (0, 3), members[1])
    for member in members:
        expect(member.stop(), 0, member)


def other_users(engine):
    """A data directory of another user is refused with an explanation. Its owner can use it. Other users run with the
    group of root, which can write to the default volume."""
    volume = engine.volume("/nowhere")
    volume.chmod(0o755)
    refused = engine.start("foreign", ["etcd", "--data-dir=/mine"], volumes={"/mine": volume})
    expect(refused.wait(), 1, refused)
    assert "/mine belongs to user 0, and this process runs as user 65532" in refused.log_text(), refused.log_text()
    refused.remove()
    for user, volumes in [(0, {"/mine": volume}), (1000, {})]:
        container = engine.start("user", ["etcd", "--data-dir=/mine"] if volumes else None, volumes=volumes, user=user)
        container.wait_until_ready()
        expect(container.stop(), 0, container)


def main(scratch, archive):
    image = Image(archive, scratch)
    assert image.packed_bytes < IMAGE_BYTES_MAX, f"the image has {image.packed_bytes} bytes"
    unpacked = sum(file.lstat().st_size for file in image.files.rglob("*") if file.is_file() and not file.is_symlink())
    # Programs without optimizations are larger.
    is_released = os.environ.get("PACKAGE_PROFILE", "dist") == "dist"
    assert unpacked < IMAGE_BYTES_MAX or not is_released, f"the image has {unpacked} bytes when unpacked"
    assert not [variable for variable in image.config["Env"] if variable.startswith("ETCD_")], image.config
    assert not list(image.files.rglob("*sh")), "there is a shell"
    with Engine(image, scratch) as engine:
        default_settings(engine)
        for name, settings in ETCD_CONFIGURATIONS.items():
            etcd_configuration(engine, name, **settings)
        three_members(engine)
        other_users(engine)
    print(f"the image ({unpacked / 1e6:.1f} MB, {image.packed_bytes / 1e6:.1f} MB packed) works like images of etcd")


if __name__ == "__main__":
    in_namespaces(main, "the test of the image")

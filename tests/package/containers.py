"""Runs containers of the image with runc like a container engine: with the settings of the image and of the user, the
default seccomp profile, and a network namespace for each container.

Everything runs in new namespaces with files in a scratch directory, so the machine's own network, mounts and images
don't change."""

import http.client
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

# The time limit of each wait, in seconds.
PATIENCE = 90
NETWORK = "10.123.0"
DEFAULT_PROFILE = Path("/usr/share/containers/seccomp.json")
# The default capabilities of a container.
CAPABILITIES = [
    f"CAP_{name}"
    for name in "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE NET_RAW SETFCAP SETGID SETPCAP "
    "SETUID SYS_CHROOT".split()
]
NEEDED = {"runc": "runc", "umoci": "umoci", "buildah": "buildah", "ip": "iproute2", "unshare": "util-linux", "curl": "curl"}


def in_namespaces(main, what):
    """Runs `main(scratch, *arguments)` in new namespaces, or prints why that isn't possible."""
    if sys.argv[1:2] == ["--inside"]:
        # `ip netns` stores the names of namespaces in /run.
        run("mount", "-t", "tmpfs", "box", "/run")
        main(Path(sys.argv[2]), *sys.argv[3:])
        return
    missing = [package for program, package in NEEDED.items() if not shutil.which(program)]
    if os.geteuid() != 0:
        missing = ["root"]
    new_namespaces = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    if missing:
        print(f"skipped {what}: it needs {', '.join(missing)}")
    elif subprocess.run([*new_namespaces, "true"], capture_output=True, check=False).returncode != 0:
        print(f"skipped {what}: namespaces are not permitted here")
    else:
        with tempfile.TemporaryDirectory(prefix="box-") as scratch:
            arguments = [str(Path(argument).absolute()) for argument in sys.argv[1:]]
            sys.exit(subprocess.call([*new_namespaces, sys.executable, sys.argv[0], "--inside", scratch, *arguments]))


def run(*command, **options):
    """Runs a program that must succeed, and returns its output."""
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, timeout=PATIENCE, **options)
    if done.returncode != 0:
        raise AssertionError(f"{command} ended with {done.returncode}: {done.stdout}{done.stderr}")
    return done.stdout


def wait_for(what, ready, patience=PATIENCE):
    """Calls `ready` until it returns a true value."""
    begun = time.monotonic()
    while True:
        found = ready()
        if found:
            return found
        if time.monotonic() - begun > patience:
            raise AssertionError(f"timed out waiting for {what}")
        time.sleep(0.03)


def default_profile(errno=None):
    """The default seccomp profile for the default capabilities and the architecture of this machine. `errno` replaces the
    error of refused system calls."""
    profile = json.loads(DEFAULT_PROFILE.read_text())
    arches = {"x86_64": {"amd64"}, "aarch64": {"arm64"}}[os.uname().machine]

    def applies(rule):
        includes, excludes = rule.get("includes") or {}, rule.get("excludes") or {}
        wanted = set(includes.get("caps") or []) <= set(CAPABILITIES)
        here = not includes.get("arches") or arches & set(includes["arches"])
        unwanted = set(excludes.get("caps") or []) & set(CAPABILITIES) or arches & set(excludes.get("arches") or [])
        return wanted and here and not unwanted

    def plain(rule):
        kept = {"names": rule["names"], "action": rule["action"], "args": rule.get("args") or []}
        return kept | ({"errnoRet": rule["errnoRet"]} if rule.get("errnoRet") is not None else {})

    return {
        "defaultAction": profile["defaultAction"],
        "defaultErrnoRet": errno or profile["defaultErrnoRet"],
        "syscalls": [plain(rule) for rule in profile["syscalls"] if applies(rule)],
    }


def limit(what, soft, hard):
    """A resource limit of a container. It can't exceed the hard limit of this process."""
    name = f"RLIMIT_{what}"
    most = resource.getrlimit(getattr(resource, name))[1]
    hard = hard if most == resource.RLIM_INFINITY else min(hard, most)
    return {"type": name, "soft": min(soft, hard), "hard": hard}


class Image:
    """An unpacked image."""

    def __init__(self, archive, scratch):
        # /run is in memory. On a disk that other tests keep busy, buildah can exceed the time limit.
        layout, store = Path("/run/layout"), Path("/run/store")
        buildah = ["buildah", "--root", store / "root", "--runroot", store / "run", "--storage-driver", "vfs"]
        name = run(*buildah, "pull", "--quiet", f"docker-archive:{archive}").strip()
        run(*buildah, "push", "--quiet", name, f"oci:{layout}:image")
        run("umoci", "unpack", "--image", f"{layout}:image", scratch / "bundle")
        self.files = scratch / "bundle" / "rootfs"
        blob = lambda digest: json.loads((layout / "blobs" / digest.replace(":", "/")).read_text())
        manifest = blob(json.loads((layout / "index.json").read_text())["manifests"][0]["digest"])
        self.config = blob(manifest["config"]["digest"])["config"]
        self.packed_bytes = sum(layer["size"] for layer in manifest["layers"])


class Engine:
    """Starts containers on a bridge, and removes them at the end."""

    def __init__(self, image, scratch):
        self.image, self.scratch, self.running = image, scratch, []
        # Containers and volumes are numbered together. The address of a container ends with its number.
        self.last_number = 1
        self.hosts = {}
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "box", "type", "bridge")
        run("ip", "address", "add", f"{NETWORK}.1/24", "dev", "box")
        run("ip", "link", "set", "box", "up")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for container in list(self.running):
            container.remove()

    def next_address(self):
        """The address of the next container."""
        return f"{NETWORK}.{self.last_number + 1}"

    def volume(self, path, name=None):
        """Creates a volume with the owner and the mode of `path` in the image."""
        self.last_number += 1
        volume = self.scratch / f"{name or 'volume'}-{self.last_number}"
        volume.mkdir()
        covered = self.image.files / path.lstrip("/")
        if covered.is_dir():
            found = covered.stat()
            os.chown(volume, found.st_uid, found.st_gid)
            volume.chmod(found.st_mode & 0o7777)
        return volume

    def update_hosts(self):
        """Writes the names of all containers to their /etc/hosts."""
        lines = [f"{address} {' '.join(names)}\n" for address, names in self.hosts.items()]
        for container in self.running:
            container.hosts_file.write_text("127.0.0.1 localhost\n" + "".join(lines))

    def start(self, name, args=None, **options):
        """Starts a container. `args` is its command, which by default is that of the image."""
        container = Container(self, name, args, **options)
        self.running.append(container)
        self.update_hosts()
        container.start()
        return container


class Container:

    def __init__(self, engine, name, args=None, env=None, volumes=None, names=(), user=None, group=None, read_only=False,
                 seccomp=None, memlock=64 << 10, capabilities=CAPABILITIES, cwd=None):
        engine.last_number += 1
        self.engine, self.name, self.id = engine, name, f"box-{name}-{engine.last_number}"
        self.address = f"{NETWORK}.{engine.last_number}"
        engine.hosts[self.address] = [name, *names]
        config = engine.image.config
        self.bundle = engine.scratch / self.id
        self.hosts_file, self.log = self.bundle / "hosts", self.bundle / "log"
        self.bundle.mkdir()
        files = self.bundle / "rootfs"
        # Hard links are sufficient, because containers never change files of the image.
        run("cp", "-al", engine.image.files, files)
        volumes = dict(volumes or {})
        for path in config.get("Volumes") or {}:
            volumes.setdefault(path, engine.volume(path, name))
        self.volumes = volumes
        environment = dict(pair.split("=", 1) for pair in config["Env"]) | {"HOSTNAME": name} | (env or {})
        uid, gid = (int(number) for number in config["User"].split(":"))
        if user is not None:
            # A user that doesn't exist in the image has the group of root.
            uid, gid = user, group if group is not None else (gid if user == uid else 0)
        mounts = [
            {"destination": "/proc", "type": "proc", "source": "proc"},
            {"destination": "/dev", "type": "tmpfs", "source": "tmpfs", "options": ["nosuid", "mode=755", "size=65536k"]},
            {"destination": "/sys", "type": "sysfs", "source": "sysfs", "options": ["nosuid", "noexec", "nodev", "ro"]},
        ]
        binds = {"/etc/hosts": self.hosts_file, **volumes}
        mounts += [
            {"destination": path, "type": "bind", "source": str(source), "options": ["rbind", "rw"]}
            for path, source in binds.items()
        ]
        spec = {
            "ociVersion": "1.0.2",
            "process": {
                "user": {"uid": uid, "gid": gid},
                "args": args or config["Cmd"],
                "env": [f"{variable}={value}" for variable, value in environment.items()],
                "cwd": cwd or config["WorkingDir"],
                "capabilities": {"bounding": capabilities} | ({"effective": capabilities, "permitted": capabilities} if uid == 0 else {}),
                "noNewPrivileges": True,
                "rlimits": [limit("NOFILE", 1024, 524288), limit("MEMLOCK", memlock, memlock)],
            },
            "root": {"path": "rootfs", "readonly": read_only},
            "hostname": name,
            "mounts": mounts,
            "linux": {
                "namespaces": [
                    *({"type": kind} for kind in ("pid", "ipc", "uts", "mount")),
                    {"type": "network", "path": f"/run/netns/{self.id}"},
                ],
                "seccomp": seccomp or default_profile(),
                "cgroupsPath": f"/{self.id}",
            },
        }
        (self.bundle / "config.json").write_text(json.dumps(spec))
        self.process = None

    def runc(self, *command):
        return ["runc", "--root", str(self.engine.scratch / "runc"), *command]

    def start(self):
        link = f"box{self.address.rsplit('.', 1)[1]}"
        run("ip", "netns", "add", self.id)
        inside = ["ip", "-netns", self.id]
        run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", self.id)
        run("ip", "link", "set", link, "master", "box", "up")
        run(*inside, "address", "add", f"{self.address}/24", "dev", "eth0")
        run(*inside, "link", "set", "eth0", "up")
        run(*inside, "link", "set", "lo", "up")
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                self.runc("run", "--bundle", str(self.bundle), self.id), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def log_text(self):
        return self.log.read_text(errors="replace") if self.log.exists() else ""

    def has_ended(self):
        return self.process.poll() is not None

    def request(self, method, path, body=None, port=2379, limit=10, headers=None):
        """Sends a request, and returns the status and the body."""
        connection = http.client.HTTPConnection(self.address, port, timeout=limit)
        try:
            form = {"Content-Type": "application/x-www-form-urlencoded"} if body else {}
            connection.request(method, path, body, form | (headers or {}))
            response = connection.getresponse()
            return response.status, response.read().decode()
        finally:
            connection.close()

    def responds(self, path, port=2379, limit=2):
        """Whether a GET request succeeds, like in the probes of Kubernetes."""
        try:
            return self.request("GET", path, port=port, limit=limit)[0] == 200
        except (OSError, http.client.HTTPException):
            return False

    def wait_until_ready(self, port=2379):
        def ready():
            if self.has_ended():
                raise AssertionError(f"{self.id} exited: {self.log_text()}")
            return self.responds("/readyz", port)

        try:
            wait_for(f"{self.id} to be ready", ready)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{self.log_text()}") from None

    def execute(self, *command):
        """Runs a program in the container, and returns its exit code and output."""
        done = subprocess.run(
            self.runc("exec", self.id, *command), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=PATIENCE
        )
        return done.returncode, done.stdout + done.stderr

    def run_readme_example(self):
        """Uses the container's ringctl, and this machine's curl because the image has none."""
        ringctl = self.runc("exec", "--env", "ETCDCTL_API=3", self.id, "ringctl")
        run("nsenter", f"--net=/run/netns/{self.id}", Path(__file__).with_name("example.sh"), *ringctl)

    def signal(self, name):
        run(*self.runc("kill", self.id, name))

    def wait(self, limit=PATIENCE):
        """Waits for the end, and returns the exit code."""
        return self.process.wait(limit)

    def stop(self, limit=PATIENCE):
        """Stops the container with SIGTERM, and returns the exit code."""
        self.signal("TERM")
        code = self.wait(limit)
        self.remove()
        return code

    def remove(self):
        """Kills and removes the container. Its volumes stay."""
        subprocess.run(self.runc("delete", "--force", self.id), capture_output=True, timeout=PATIENCE, check=False)
        if self.process:
            self.process.wait(PATIENCE)
            subprocess.run(["ip", "netns", "delete", self.id], capture_output=True, timeout=PATIENCE, check=False)
            self.process = None
        self.engine.hosts.pop(self.address, None)
        if self in self.engine.running:
            self.engine.running.remove(self)
        shutil.rmtree(self.bundle / "rootfs", ignore_errors=True)

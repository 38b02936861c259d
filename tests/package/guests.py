"""Boots the systems that `.ci/install guests` has prepared, and runs commands in them.

qemu emulates the processor, so no test needs KVM. A guest has no network device. It gets commands through a serial port."""

import base64
import lzma
import os
import re
import shutil
import socket
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
CLIENTS = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).absolute() / "tmp/clients"
# The time limit of each command and each wait, in seconds. Emulated programs are about twenty times slower.
PATIENCE = 900
MODULES = ["virtio_pci", "virtio_blk", "virtio_console", "crc32c_generic", "ext4"]
# Westmere has no AVX, so the programs fail if they were built for the processor of the builder.
MACHINES = {
    "x86_64": (["-M", "q35", "-cpu", "Westmere"], "ttyS0"),
    "aarch64": (["-M", "virt", "-cpu", "neoverse-n1"], "ttyAMA0"),
}

INIT = """#!/busybox sh
/busybox mkdir -p /bin /dev /root && /busybox --install -s /bin
mount -t devtmpfs none /dev
for module in /modules/*; do insmod "$module"; done
until [ -e /dev/vdb ]; do sleep 1; done
mount -t ext4 /dev/vda /root && mkdir -p /root/srv /root/dev /root/proc /root/sys /root/run /root/tmp
mount -t ext4 /dev/vdb /root/srv
cp /busybox /agent /root/
if [ -x /root/bin/systemctl ]; then
    cp /agent.service /root/etc/systemd/system/
    ln -sf ../agent.service /root/etc/systemd/system/multi-user.target.wants/
    echo guest >/root/etc/hostname && echo 127.0.0.1 localhost guest >/root/etc/hosts
    exec switch_root /root /sbin/init
fi
mount -t devtmpfs none /root/dev && mount -t proc none /root/proc && mount -t sysfs none /root/sys
mount -t cgroup2 none /root/sys/fs/cgroup && mount -t tmpfs none /root/run
ip link set lo up
chroot /root /busybox --install -s /usr/bin
exec switch_root /root /agent
"""
# Each line of the port has a script, or its exit code and output, in Base64.
AGENT = """#!/busybox sh
export PATH=/srv:/usr/sbin:/usr/bin:/sbin:/bin HOME=/root LC_ALL=C DEBIAN_FRONTEND=noninteractive
cd /srv
exec 3<>"$(echo /dev/vport*p1)"
echo ready >&3
while read -r line <&3; do
    echo "$line" | base64 -d >/run/script
    /bin/sh -e /run/script </dev/null >/run/output 2>&1 3>&-
    echo "$? $(base64 -w 0 /run/output)" >&3
done
"""
AGENT_UNIT = """[Unit]
After=multi-user.target
[Service]
ExecStart=/agent
OOMScoreAdjust=-1000
"""


def run(*command, **options):
    """Runs a program of this machine that must succeed, and returns its output."""
    done = subprocess.run([str(word) for word in command], capture_output=True, timeout=PATIENCE, check=False, **options)
    assert done.returncode == 0, f"{command} ended with {done.returncode}: {done.stdout.decode()}{done.stderr.decode()}"
    return done.stdout.decode()


def wait_for(what, ready):
    """Calls `ready` until it returns a true value, and returns that."""
    end = time.monotonic() + PATIENCE
    while not (found := ready()):
        assert time.monotonic() < end, f"timed out waiting for {what}"
        time.sleep(1)
    return found


def only(directory, pattern):
    found = list(Path(directory).glob(pattern))
    assert len(found) == 1, f"{directory} has {len(found)} files {pattern} instead of one"
    return found[0]


def blocks(page, heading, language):
    """The code blocks in a section of the manual."""
    text = (ROOT / "tools/manual/src" / page).read_text()
    section = re.split(r"^##+ ", text.split(f"# {heading}\n")[1], flags=re.M)[0]
    return re.findall(rf"^```{language}\n(.*?)^```", section, re.M | re.S)


def qemu(name):
    """The command for a program of the unpacked qemu, which needs its own libraries and their loader."""
    root = CLIENTS / "qemu"
    libraries = f"{root}/lib/x86_64-linux-gnu:{root}/usr/lib/x86_64-linux-gnu"
    loader = [root / "lib/x86_64-linux-gnu/ld-linux-x86-64.so.2", "--library-path", libraries]
    return [str(word) for word in ["env", f"QEMU_MODULE_DIR={root}/usr/lib/x86_64-linux-gnu/qemu", *loader, root / "usr/bin" / name]]


class Guest:
    """A machine with three disks: the system, `files` on /srv, and an empty one. They keep their content between boots."""

    def __init__(self, system, scratch, files, memory_mib=512):
        self.root, self.scratch, self.memory_mib = CLIENTS / system, scratch, memory_mib
        self.processor = "aarch64" if system.endswith("arm64") else "x86_64"
        self.console = scratch / "console"

        (scratch / "srv").mkdir()
        for file in files:
            shutil.copy(file, scratch / "srv")
        for disk, content in {"system": ["-d", self.root], "files": ["-d", scratch / "srv"], "empty": []}.items():
            run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", *content, scratch / f"{disk}.disk", "8G")
        self.write_initramfs()

    def write_initramfs(self):
        tree = self.scratch / "initramfs"
        (tree / "modules").mkdir(parents=True)
        shutil.copy(self.root / "bin/busybox", tree)
        for name, text in {"init": INIT, "agent": AGENT, "agent.service": AGENT_UNIT}.items():
            (tree / name).write_text(text)
            (tree / name).chmod(0o644 if "." in name else 0o755)

        version = only(self.root / "lib/modules", "*").name
        listed = run("modprobe", "--dirname", self.root, "--set-version", version, "--show-depends", "--all", *MODULES)
        for number, path in enumerate(dict.fromkeys(re.findall(r"^insmod (\S+)", listed, re.M))):
            module = Path(path).read_bytes()
            (tree / f"modules/{number:02}.ko").write_bytes(lzma.decompress(module) if path.endswith(".xz") else module)

        names = "".join(f"{path.relative_to(tree)}\n" for path in sorted(tree.rglob("*")))
        run("cpio", "--create", "--format=newc", "-O", self.scratch / "initrd", cwd=tree, input=names.encode())

    def __enter__(self):
        """Boots the machine."""
        machine, serial = MACHINES[self.processor]
        ours, theirs = socket.socketpair()
        # With -icount, the clock of the guest follows its instructions, so that a busy host causes no timeouts.
        options = [*machine, "-accel", "tcg", "-icount", "shift=1,sleep=on", "-m", self.memory_mib, "-nodefaults", "-nic", "none"]
        options += ["-display", "none", "-no-reboot", "-L", CLIENTS / "qemu/usr/share/qemu", "-L", CLIENTS / "qemu/usr/share/seabios"]
        options += ["-kernel", only(self.root / "boot", "vmlinuz-*"), "-initrd", self.scratch / "initrd"]
        options += ["-append", f"console={serial} quiet panic=-1 mitigations=off cryptomgr.notests", "-serial", f"file:{self.console}"]
        options += ["-device", "virtio-serial-pci", "-chardev", f"socket,id=agent,fd={theirs.fileno()}"]
        options += ["-device", "virtserialport,chardev=agent"]
        for disk in ["system", "files", "empty"]:
            options += ["-drive", f"file={self.scratch}/{disk}.disk,format=raw,if=virtio"]

        with theirs:
            command = ["setpriv", "--pdeathsig", "KILL", *qemu(f"qemu-system-{self.processor}"), *map(str, options)]
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()])
        with ours:
            ours.settimeout(PATIENCE)
            self.port = ours.makefile("rw")

        try:
            assert self.port.readline() == "ready\n", "the guest has ended"
            assert self.attempt("echo works; false; true") == (1, "works"), "the guest doesn't run scripts"
        except BaseException:
            print(self.console.read_text(errors="replace"))
            self.__exit__(None)
            raise
        return self

    def __exit__(self, error, *_):
        """Cuts the power."""
        try:
            if error is AssertionError and self.process.poll() is None:
                print(self.attempt("journalctl --no-pager --lines 80 || tail -n 50 /srv/*.log")[1])
        finally:
            self.process.kill()
            self.process.wait()
            self.port.close()

    def attempt(self, script):
        """Runs a script as root until its first error. Returns the exit code and the output."""
        print(base64.b64encode(script.encode()).decode(), file=self.port, flush=True)
        line = self.port.readline()
        assert line, f"the guest has ended: {self.console.read_text(errors='replace')[-4000:]}"
        code, _, output = line.partition(" ")
        return int(code), base64.b64decode(output).decode(errors="replace").strip()

    def run(self, script):
        """Runs a script that must succeed, and returns its output."""
        code, output = self.attempt(script)
        assert code == 0, f"{script}\nended with {code}:\n{output}"
        return output

    def write(self, path, text):
        self.run(f"mkdir -p {Path(path).parent} && echo {base64.b64encode(text.encode()).decode()} | base64 -d >{path}")

    def show(self, unit, name):
        """A property of a systemd unit."""
        return self.run(f"systemctl show --value --property {name} {unit}")

    def log(self, unit):
        """What a unit has logged since its last start."""
        return self.run(f"journalctl --sync && journalctl --output cat _SYSTEMD_INVOCATION_ID={self.show(unit, 'InvocationID')}")

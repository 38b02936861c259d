#!/usr/bin/env python3
"""Compares the throughput of several ringd binaries, or of one binary with different flags.

    benches/compare.py ROUNDS SECONDS before=OLD/ringd after=target/release/ringd epoll=target/release/ringd,--ringd-ring=epoll

In each of ROUNDS rounds, each load runs for SECONDS on each server in turn. All servers run at the same time on the last core,
and the load uses the other cores. Every few rounds, the servers are restarted, each from a new copy of its program, because the
position of the program, the process and the log in memory and on the disk changes the throughput by several percent.

For each load, the table has the medians of requests per second, CPU time per request, and p99 latency, and the ratios of the
first two to those of the first binary. A ratio is the mean of the ratios after each restart, with its standard error in percent.
Many short rounds give more precise results than a few long ones.

`ringbench` is taken from $RINGBENCH, or from the directory of the last binary. LOADS selects loads, such as LOADS=get64,put64.
"""

import json
import os
import shlex
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request

LOADS = {f"{verb}{clients}": [verb, f"--clients={clients}"] for verb in ("get", "put") for clients in (1, 64, 256)}
LOADS |= {f"v3{verb}8x100": ["v3", verb, "--clients=8", "--streams=100"] for verb in ("get", "put")}
WIDTH = 50
ROUNDS_PER_START = 4
START_ATTEMPTS = 20
# Requests per second, CPU per request in microseconds, p99 in microseconds.
FIGURES = [lambda s: s["requests_per_second"], lambda s: s["server_cpu_us_per_request"], lambda s: s["latency_us"]["p99"]]


def free_port():
    with socket.socket() as s:
        s.bind(("127.0.0.1", 0))
        return s.getsockname()[1]


def start(binary, flags, directory, core):
    for _ in range(START_ATTEMPTS):
        client, peer = free_port(), free_port()
        url = f"http://127.0.0.1:{client}"
        peer_url = f"http://127.0.0.1:{peer}"
        command = ["taskset", "-c", str(core), binary, f"--data-dir={directory}", f"--listen-client-urls={url}",
                   f"--advertise-client-urls={url}", f"--listen-peer-urls={peer_url}",
                   f"--initial-advertise-peer-urls={peer_url}", f"--initial-cluster=default={peer_url}", *flags]
        with tempfile.TemporaryFile() as log:
            server = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=log)
            while server.poll() is None:
                try:
                    urllib.request.urlopen(f"{url}/health", timeout=5).read()
                    return server, url
                except OSError:
                    time.sleep(0.02)
            log.seek(0)
            errors = log.read().decode(errors="replace")
        # Another process may have taken a port meanwhile.
        shutil.rmtree(directory, ignore_errors=True)
    sys.exit(f"{shlex.join(command)} ended {START_ATTEMPTS} times:\n{errors}")


def measure(ringbench, load, seconds, server, url, cores):
    command = ["taskset", "-c", cores, ringbench, *LOADS[load], "--no-fill", f"--target={url}", f"--duration={seconds}s",
               f"--warmup={seconds / 5}s", f"--server-pid={server.pid}", "--ignore-quota", "--json"]
    return json.loads(subprocess.run(command, check=True, capture_output=True).stdout)


def fill(ringbench, loads, server, url, cores):
    """Writes until all indexes have six digits, so that all answers have the same length. After a short TCP segment, the
    kernel acknowledges each longer segment at once, which costs up to a quarter more packets."""
    while int(urllib.request.urlopen(f"{url}/v2/keys", timeout=60).headers["X-Etcd-Index"]) < 100_000:
        measure(ringbench, "put256", 0.5, server, url, cores)
    # Without --no-fill, `get` and `v3 get` first write every key.
    uses_v3 = any(load.startswith("v3") for load in loads)
    for command in (["get"], ["v3", "get"]) if uses_v3 else (["get"],):
        subprocess.run(["taskset", "-c", cores, ringbench, *command, f"--target={url}", "--duration=1s", "--ignore-quota", "--json"],
                       check=True, stdout=subprocess.DEVNULL)


def main():
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    rounds, seconds = int(sys.argv[1]), float(sys.argv[2])
    builds = {}
    for argument in sys.argv[3:]:
        name, _, command = argument.partition("=")
        builds[name] = command.split(",")
    beside = os.path.join(os.path.dirname(list(builds.values())[-1][0]), "ringbench")
    ringbench = os.environ.get("RINGBENCH", beside)
    loads = os.environ.get("LOADS", ",".join(LOADS)).split(",")
    last = os.cpu_count() - 1
    cores = f"0-{last - 1}" if last > 0 else "0"
    samples = {load: {name: [] for name in builds} for load in loads}
    for begun in range(0, rounds, ROUNDS_PER_START):
        turns = range(begun, min(begun + ROUNDS_PER_START, rounds))
        servers = {}
        with tempfile.TemporaryDirectory() as parent:
            try:
                for name, (binary, *flags) in in_turn(builds.items(), begun // ROUNDS_PER_START):
                    program = shutil.copy(binary, os.path.join(parent, f"{name}.program"))
                    servers[name] = start(program, flags, os.path.join(parent, name), last)
                for name in builds:
                    fill(ringbench, loads, *servers[name], cores)
                for load in loads:
                    for kept in samples[load].values():
                        kept.append([])
                    for turn in turns:
                        for name in in_turn(builds, turn):
                            samples[load][name][-1].append(measure(ringbench, load, seconds, *servers[name], cores))
            finally:
                for server, _ in servers.values():
                    server.terminate()
                    server.wait()
    show(loads, samples)


def in_turn(names, turn):
    """Reverses the order in every other round."""
    return list(names) if turn % 2 == 0 else list(reversed(list(names)))


def spread(ratios):
    """Formats the mean of the ratios and, if there are several, its standard error in percent."""
    if len(ratios) < 2:
        return f"{ratios[0]:.3f}"
    return f"{statistics.mean(ratios):.3f}±{100 * statistics.stdev(ratios) / len(ratios) ** 0.5:.1f}%"


def show(loads, samples):
    first, *_ = names = list(samples[loads[0]])
    print("| load | " + " | ".join(f"{name:{WIDTH}}" for name in names) + " |")
    print("|---" * (len(names) + 1) + "|")
    for load in loads:
        cells = []
        for name in names:
            own, base = samples[load][name], samples[load][first]
            rate, cpu, p99 = (statistics.median(pick(s) for start in own for s in start) for pick in FIGURES)
            # One ratio per restart.
            ratios = [
                spread([statistics.median(pick(a) / pick(b) for a, b in zip(*start)) for start in zip(own, base)])
                for pick in FIGURES[:2]
            ]
            cells.append(f"{rate:7.0f}/s {cpu:5.1f} us {p99:6.0f} us  x{ratios[0]}  cpu x{ratios[1]}")
        print(f"| {load} | " + " | ".join(f"{cell:{WIDTH}}" for cell in cells) + " |")


if __name__ == "__main__":
    main()

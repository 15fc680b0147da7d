#!/usr/bin/env python3
"""Runs a jraft-kv cluster of 64 shards under load and faults, and plots its use of resources.

The faults are kills, pauses, partitions, wiped disks, joins and drains, one at a time. Machine 0
is only paused and partitioned, so that a restart cannot hide a leak. Clients overwrite 50,000 keys,
take locks that expire, and increment counters, also by script.

Fails if a counter is wrong, a process exits by itself, the cluster does not recover from a fault,
or the replicas differ at the end. Writes soak.csv and soak.png to target/kv-scripts.

Needs Linux, root, iproute2, nftables, Python 3.15 and matplotlib. Uses its own network namespace.
"""

import asyncio
import contextlib
import csv
import ctypes
import itertools
import os
import random
import shutil
import signal
import subprocess
import time
from pathlib import Path

import cluster
from cluster import WORK, Failure, check_call, log

CLIENTS, KEYS, VALUE_BYTES, SHARDS = 32, 50_000, 1000, 64
SAMPLE_SECONDS, FAULT_SECONDS, CLIENT_TIMEOUT_SECONDS, RECOVERY_SECONDS = 10, 10, 3, 600
# The log and the cache would take hours to reach their default sizes, which would hide a leak.
OPTIONS = [f"--set=log_dir_bytes={256 << 20}", "--cache-mib=16"]
# Each machine runs with its own group ID, by which nftables recognizes its connections.
FIRST_GROUP_ID = 50_000
CLONE_NEWNET = 0x40000000
RESOURCES = ["memory (MiB)", "disk (MiB)", "file descriptors", "threads"]


class FaultyCluster(cluster.Cluster):
    def start(self, index):
        super().start(index, group=FIRST_GROUP_ID + index)

    def victim(self):
        return random.choice([index for index in self.processes if index != 0])

    def restart(self):
        self.kill(index := self.victim())
        time.sleep(FAULT_SECONDS)
        self.start(index)

    def wipe(self):
        self.kill(index := self.victim())
        shutil.rmtree(self.directory / str(index))
        self.start(index)

    def pause(self):
        process = random.choice(list(self.processes.values()))
        process.send_signal(signal.SIGSTOP)
        time.sleep(FAULT_SECONDS)
        process.send_signal(signal.SIGCONT)

    def partition(self):
        index = random.choice(list(self.processes))
        ports = ", ".join(map(str, self.peer_ports))
        rules = f"""table inet soak {{ chain output {{
            type filter hook output priority 0
            tcp dport {self.peer_ports[index]} drop
            meta skgid {FIRST_GROUP_ID + index} tcp dport {{ {ports} }} drop
        }}; }}"""
        check_call(["nft", "-f", "-"], input=rules.encode())
        time.sleep(FAULT_SECONDS)
        check_call("nft delete table inet soak".split())

    def join(self):
        """Starts a machine with a new address, so that state about former ones would add up."""
        self.ports.append(self.peer_ports[-1] + 1)
        self.peer_ports.append(self.peer_ports[-1] + 2)
        self.start(len(self.ports) - 1)

    def drain(self):
        index = self.victim()
        if not self.admin(
            "cluster", "drain", f"127.0.0.1:{self.peer_ports[index]}", f"--wait={RECOVERY_SECONDS}"
        ):
            raise Failure(f"cannot drain machine {index}")
        if self.processes[index].wait(RECOVERY_SECONDS) != 0:
            raise Failure(f"machine {index} failed after it was drained")
        self.processes.stop(index)

    def has_recovered(self):
        time.sleep(1)
        status = self.admin("status")
        cluster = status and status.get("cluster")
        return cluster and cluster["is_balanced"] and len(cluster["machines"]) == len(self.processes)

    def resources(self, index):
        """Returns the values of RESOURCES, or zeros if the machine is down."""
        with contextlib.suppress(KeyError, OSError, IndexError):
            proc = Path(f"/proc/{self.processes[index].pid}")
            pages = int((proc / "statm").read_text().split()[1])
            disk = subprocess.run(["du", "-sm", self.directory / str(index)], capture_output=True)
            counts = [len(os.listdir(proc / name)) for name in ["fd", "task"]]
            return [pages * os.sysconf("SC_PAGESIZE") >> 20, int(disk.stdout.split()[0]), *counts]
        return [0] * len(RESOURCES)


class Load:
    def __init__(self, machines, rate):
        self.machines, self.rate = machines, rate
        self.latencies, self.succeeded, self.failed = [], 0, 0
        # The lowest and the highest value that each counter can have.
        self.bounds = {}

    async def run_client(self, client):
        """Sends pipelines at a fixed rate. Moves to another machine now and then, and on errors."""
        while True:
            port = self.machines.ports[random.choice(list(self.machines.processes))]
            try:
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                with contextlib.closing(writer):
                    for _ in range(100):
                        await self.send_pipeline(client, reader, writer)
            except OSError:
                self.failed += 1
                await asyncio.sleep(0.1)

    async def send_pipeline(self, client, reader, writer):
        counter = f"counter:{client}:{random.randrange(16)}"
        script = "EVAL \"return redis.call('incr', KEYS[1])\" 1"
        commands = [
            f"SET key:{random.randrange(KEYS)} {random.randbytes(VALUE_BYTES // 2).hex()}",
            f"STRLEN key:{random.randrange(KEYS)}",
            f"SET lock:{random.getrandbits(64)} {client} NX EX 5",
            f"{script if random.random() < 0.1 else 'INCR'} {counter}",
        ]
        bounds, sent_at = self.bounds.setdefault(counter, [0, 0]), time.monotonic()
        bounds[1] += 1
        writer.write("".join(f"{it}\r\n" for it in commands).encode())
        for _ in commands:
            try:
                async with asyncio.timeout(CLIENT_TIMEOUT_SECONDS):
                    reply = await reader.readline()
            finally:
                self.latencies.append(time.monotonic() - sent_at)
            if reply[:1] not in [b"+", b":"]:
                raise ConnectionError(reply)
            self.succeeded += 1
        if not bounds[0] < (value := int(reply[1:])) <= bounds[1]:
            raise Failure(f"{counter} is {value}, expected {bounds[0] + 1} to {bounds[1]}")
        bounds[0] = value
        await asyncio.sleep(sent_at + len(commands) * CLIENTS / self.rate - time.monotonic())

    def take_sample(self, seconds):
        latencies, succeeded, failed = sorted(self.latencies), self.succeeded, self.failed
        self.latencies, self.succeeded, self.failed = [], 0, 0
        p99 = latencies[len(latencies) * 99 // 100] if latencies else CLIENT_TIMEOUT_SECONDS
        return {
            "commands/s": round(succeeded / seconds),
            "p99 latency (ms)": round(p99 * 1000, 1),
            "failed pipelines": failed,
        }


async def sample(machines, load, samples):
    started_at = last = time.monotonic()
    while True:
        await asyncio.sleep(SAMPLE_SECONDS)
        now = time.monotonic()
        row = {"minute": round((now - started_at) / 60, 2), **load.take_sample(now - last)}
        first, *others = await asyncio.to_thread(
            list, map(machines.resources, sorted(machines.processes))
        )
        row.update(zip(RESOURCES, first))
        row.update(zip([f"others: {name}" for name in RESOURCES], map(max, zip(*others))))
        samples.append(row)
        last = now
        with open(WORK / "soak.csv", "w") as file:
            csv.writer(file).writerows([row, *(it.values() for it in samples)])


async def inject_faults(machines, options, faults):
    started_at = time.monotonic()
    for name in itertools.cycle(["restart", "pause", "join", "partition", "drain", "wipe"]):
        await asyncio.sleep(options.interval)
        if (minute := (time.monotonic() - started_at) / 60) >= options.minutes:
            return
        faults.append((minute, name))
        await asyncio.to_thread(getattr(machines, name))
        what = f"the cluster has recovered from the {name}"
        await asyncio.to_thread(machines.wait_until, what, machines.has_recovered, RECOVERY_SECONDS)
        seconds = time.monotonic() - started_at - minute * 60
        log(f"{minute:4.1f} of {options.minutes:g} min: {name}, healthy after {seconds:.0f} s")


async def soak(machines, options, samples, faults):
    load = Load(machines, options.rate)
    work = [sample(machines, load, samples), inject_faults(machines, options, faults)]
    tasks = [asyncio.create_task(it) for it in [*work, *map(load.run_client, range(CLIENTS))]]
    done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in done:
        task.result()
    if not (total := sum(lowest for lowest, _ in load.bounds.values())):
        raise Failure("no increment was acknowledged")
    log(f"{total:,} increments were checked across {len(faults)} faults")


def plot(figure, samples, faults):
    names = ["commands/s", "p99 latency (ms)", *RESOURCES]
    columns = {name: [row[name] for row in samples] for name in samples[0]}
    timeline, *panels = figure.subplots(len(names) + 1, sharex=True)
    timeline.plot(*zip(*faults), "|", color="#cf222e")
    timeline.set_title(f"jraft-kv with {SHARDS} shards under faults, {os.cpu_count()} CPUs")
    for axes, name in zip(panels, names):
        if others := columns.get(f"others: {name}"):
            axes.plot(columns["minute"], others, color="#afb8c1", label="maximum of the others")
        axes.plot(columns["minute"], columns[name], color="#0969da", label="never restarted")
        axes.set(ylabel=name, **({"yscale": "log"} if "latency" in name else {"ylim": 0}))
    panels[2].legend(ncol=2, loc="lower right", frameon=False)
    panels[-1].set_xlabel("minutes")
    figure.savefig(WORK / "soak.png", dpi=90)


def main():
    parser = cluster.argument_parser(__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="duration (default: 60)")
    parser.add_argument(
        "--rate", type=int, default=1000, help="commands per second (default: 1000)"
    )
    parser.add_argument(
        "--interval", type=float, default=40, help="seconds between faults (default: 40)"
    )
    options = parser.parse_args()
    try:
        from matplotlib.figure import Figure
    except ImportError:
        raise Failure("matplotlib is not installed; run `apt-get install python3-matplotlib`")
    for program in ["ip", "nft"]:
        cluster.need(program, "run `apt-get install iproute2 nftables`")
    machines, samples, faults = FaultyCluster(OPTIONS, shards=SHARDS), [], []
    if ctypes.CDLL(None).unshare(CLONE_NEWNET) != 0:
        raise Failure("cannot create a network namespace; run this as root")
    check_call("ip link set lo up".split())
    WORK.mkdir(parents=True, exist_ok=True)
    with machines:
        try:
            asyncio.run(soak(machines, options, samples, faults))
        finally:
            if samples:
                plot(Figure(figsize=(9, 10), layout="constrained"), samples, faults)
        peers = cluster.addresses(machines.peer_ports[index] for index in machines.processes)
        check_call([machines.program.with_name("jraft-admin"), peers, "check-hash"])


if __name__ == "__main__":
    cluster.run_main(main)

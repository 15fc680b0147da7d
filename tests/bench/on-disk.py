#!/usr/bin/env python3
"""Measures a `StoredApp`: a key-value store with values of 1 KiB.

The parts, which all run by default:
  fsync    The throughput of a trivial state machine in memory and on disk, alternately. On disk, the
           leader waits for its own fsync.
  callers  Three members of the counter example, which reads a row and inserts one: the writes per
           second of 1, 64 and 1,024 remote callers, and the leader's CPU time per write.
  random   One member: random overwrites at full speed, and the longest of them, in five rounds.
  restart  One member with four times the state: a restart after SIGKILL.
  group    Three members: writes, checkpoints, a restart after SIGKILL, a new member under
           load, and the disk use at rest.

Requires Linux, and disk space for 12 times the state. Takes 15 minutes; keep the machine idle.
"""

import argparse
import collections
import concurrent.futures
import itertools
import json
import os
import pathlib
import random
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "support"))
from processes import Processes

ROOT = pathlib.Path(__file__).resolve().parents[2]
TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
MIB = 1 << 20
COMMAND_BYTES = 9 + 1024
CHUNK = 2048
CALLERS = [1, 64, 1024]
ADDRESSES = [f"127.0.0.1:{port}" for port in range(19391, 19395)]
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}


def log(text):
    print(time.strftime("%T "), text, file=sys.stderr, flush=True)


def result(name, value):
    print(f"| {store} | {name} | {value} |", flush=True)


def disk_use(paths):
    files = (file for path in paths for file in [path, *path.rglob("*")] if file.is_file())
    return sum(file.stat().st_blocks * 512 for file in files)


def proc_field(path, name):
    return next(int(line.split()[1]) for line in open(path) if line.startswith(name + ":"))


class Member:
    """A `disk-store` process."""

    def __init__(self, data, index, peers, programs=None):
        self.index = index
        self.dir, self.address = data / str(index), ADDRESSES[index]
        self.command = [(programs or args.programs) / "disk-store", "--store", store, self.dir, self.address]
        self.command += [",".join(peers)] * bool(peers) + [f"--set={pair}" for pair in args.set]
        self.start()

    def start(self):
        self.process = processes.start(self.index, self.command, **PIPES)
        self.process.stdout.readline()

    def try_call(self, kind, **fields):
        print(json.dumps({"type": kind, **fields}), file=self.process.stdin, flush=True)
        return json.loads(self.process.stdout.readline())

    def call(self, kind, **fields):
        response = self.try_call(kind, **fields)
        assert "error" not in response, response
        return response

    def read(self):
        """Retries a linearizable read while the member catches up."""
        deadline = time.monotonic() + 120
        while "error" in (response := self.try_call("read")):
            assert time.monotonic() < deadline, response
        return response

    def write_random(self, rows, count, with_ids=False):
        keys = [random.randrange(rows) for _ in range(count)]
        return self.call("write", keys=keys, with_ids=with_ids)["max_latency_s"]

    def snapshots(self, prefix):
        return list(self.dir.glob(f"snapshot/*/{prefix}_*"))

    def memory_mib(self, field):
        return proc_field(f"/proc/{self.process.pid}/status", field) / 1024

    def reset_peak_memory(self):
        pathlib.Path(f"/proc/{self.process.pid}/clear_refs").write_text("5")

    def count_in_log(self, text):
        return processes.log(self.index).count(text)


def find_leader(members):
    members[0].read()
    return next(member for member in members if member.call("status")["role"] == "leader")


def fill(leader, rows):
    started = time.monotonic()
    for first in range(0, rows, 16 * CHUNK):
        if first % (128 * CHUNK) == 0:
            log(f"filling: {first // 1024} of {rows // 1024} MiB")
        leader.call("write", keys=list(range(first, min(rows, first + 16 * CHUNK))), with_ids=False)
    result("sequential writes", f"{rows / (time.monotonic() - started):,.0f}/s")


def measure_checkpoints(leader, rows, count, with_ids):
    """Overwrites random rows. Returns the most entries that were not covered by a checkpoint."""
    log(f"overwriting {count} random rows, {'with' if with_ids else 'without'} request IDs")
    leader.write_random(rows, CHUNK, with_ids)
    started = time.monotonic()
    latencies, samples = [], []
    for _ in range(count // CHUNK):
        latencies.append(leader.write_random(rows, CHUNK, with_ids))
        samples.append(leader.call("status"))
    rate = count / (time.monotonic() - started)
    time.sleep(2)
    size = disk_use(leader.snapshots("checkpoint")[:1])
    name = f"{'with' if with_ids else 'without'} request IDs"
    result(f"random writes {name}", f"{rate:,.0f}/s, at most {max(latencies) * 1000:.0f} ms")
    result(f"checkpoint {name}", f"{size / 1024:,.0f} KiB")
    return max(sample["since_checkpoint"] for sample in samples)


def measure_restart(member, rows, backlog):
    """Kills the leader when its next checkpoint is almost due, which is the worst case."""
    log("writing until a checkpoint is almost due")
    while not 0.9 * backlog <= member.call("status")["since_checkpoint"] <= 0.97 * backlog:
        member.write_random(rows, CHUNK // 2)
    processes.stop(member.index)
    started = time.monotonic()
    member.start()
    replayed = member.call("status")["since_checkpoint"]
    assert member.read()["last_key"] == rows - 1 and member.count_in_log("installed snapshot") == 0
    result(f"restart with {rows / MIB:g} GiB", f"serves a read after {time.monotonic() - started:.2f} s; "
           f"{replayed * COMMAND_BYTES / MIB:.0f} MiB replayed, of at most {backlog * COMMAND_BYTES / MIB:.0f}")


def measure_new_member(data, members, rows):
    log("adding a member under a load of up to 2,000 writes per second")
    leader = find_leader(members)
    writer = next(member for member in members if member is not leader)
    before = leader.memory_mib("VmRSS"), writer.memory_mib("VmRSS")
    leader.reset_peak_memory()
    members.append(new := Member(data, 3, []))
    started, latencies = time.monotonic(), []
    with concurrent.futures.ThreadPoolExecutor() as pool:
        change = pool.submit(leader.call, "add", peer=new.address)
        while not change.done():
            latencies.append(writer.write_random(rows, 200))
            time.sleep(max(0, started + len(latencies) / 10 - time.monotonic()))
        change.result()
    assert new.read()["last_key"] == rows - 1
    assert not any(member.snapshots("snapshot") for member in members), "a stream must leave no copy"
    added = time.monotonic()
    loads = new.count_in_log("installed snapshot")
    result("new member", f"added in {added - started:.0f} s; {loads} snapshot loaded; "
           f"writes take at most {max(latencies) * 1000:.0f} ms")
    result("peak memory", f"leader {leader.memory_mib('VmHWM'):.0f} MiB "
           f"({before[0]:.0f} before); new member {new.memory_mib('VmHWM'):.0f} MiB (a follower: {before[1]:.0f})")
    log("idle for 2 minutes")
    time.sleep(120)


def part_group(data):
    rows = args.mib * 1024
    members = [Member(data, index, ADDRESSES[:3]) for index in range(3)]
    fill(find_leader(members), rows)
    backlog = measure_checkpoints(find_leader(members), rows, 128 * CHUNK, with_ids=False)
    measure_restart(find_leader(members), rows, backlog)
    # Enough to fill the table of request IDs before the last checkpoint.
    measure_checkpoints(find_leader(members), rows, 192 * CHUNK, with_ids=True)
    measure_new_member(data, members, rows)
    for name, path in [("logs", "log"), ("databases", "database")]:
        result(f"{name} at rest", ", ".join(f"{disk_use([member.dir / path]) / MIB:,.0f}" for member in members) + " MiB")


def part_restart(data):
    rows = 4 * args.mib * 1024
    member = Member(data, 0, ADDRESSES[:1])
    fill(find_leader([member]), rows)
    measure_restart(member, rows, measure_checkpoints(member, rows, 128 * CHUNK, with_ids=False))


def part_random(data):
    rows, count = args.mib * 1024, 80 * CHUNK
    member = Member(data, 0, ADDRESSES[:1])
    fill(find_leader([member]), rows)
    samples = collections.defaultdict(list)
    # The builds take turns on the same database, whose format they must share.
    for number, (build, programs) in itertools.product(range(1, 6), builds.items()):
        processes.stop(member.index)
        member = find_leader([Member(data, 0, ADDRESSES[:1], programs)])
        started = time.monotonic()
        longest = max(member.write_random(rows, CHUNK) for _ in range(count // CHUNK))
        rate = count / (time.monotonic() - started)
        log(f"round {number} of 5, {build} build: {rate:,.0f}/s, at most {longest * 1000:.0f} ms")
        samples[build].append((rate, longest))
    for build, rounds in samples.items():
        rate, longest = (statistics.median(column) for column in zip(*rounds))
        result(f"random writes, {build} build", f"{rate:,.0f}/s, at most {longest * 1000:.0f} ms")


def part_fsync(data):
    def throughput(flags):
        for index, address in enumerate(ADDRESSES[:3]):
            command = [args.programs / "jraft-bench", "--self", address, "--peers", ",".join(ADDRESSES[:3])]
            command += ["--data", data / "run" / str(index), *"--sync true --inflight 64 --warmup 1 --seconds 3".split()]
            processes.start(index, command + flags, **PIPES)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            lines = [pool.submit(process.stdout.readline) for process in processes.values()]
            line = next(concurrent.futures.as_completed(lines)).result()
            processes.stop(*processes)
        shutil.rmtree(data / "run")
        return json.loads(line)["ops_per_s"]

    rounds = []
    for number in range(1, 6):
        rounds.append((throughput([]), throughput(["--on-disk"])))
        log(f"round {number} of 5: {rounds[-1][0]} writes/s in memory, {rounds[-1][1]} on disk")
    memory, disk = (statistics.median(column) for column in zip(*rounds))
    result("64 writes of 16 bytes in flight", f"{memory:,}/s in memory, {disk:,}/s on disk ({disk / memory - 1:+.0%})")


def counter_leader():
    """Returns the term and the index of the last member that has become the leader."""
    pattern = r"role changed .* to leader \(term (\d+)"
    return max((int(term), index) for index in processes for term in re.findall(pattern, processes.log(index)))


def measure_callers(data, programs):
    """Starts a group. Yields the callers, their writes per second, and the leader's CPU time per write in us."""
    peers = ",".join(ADDRESSES[:3])

    def client(*arguments):
        command = [programs / "counter-client", "counter", peers, *map(str, arguments)]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)

    for index, address in enumerate(ADDRESSES[:3]):
        command = [programs / "counter-server", data / "run" / str(index), "counter", address, peers]
        processes.log_file(index).unlink(missing_ok=True)
        processes.start(index, [*command, f"--on-disk={store}", *(f"--set={pair}" for pair in args.set)])
    client("add", 1)
    client("load", "--concurrency", 64, "--seconds", 1)
    term, leader = counter_leader()
    for callers in CALLERS:
        before = processes.cpu_seconds(leader)
        report = client("load", "--concurrency", callers, "--seconds", 3)
        cpu_seconds = processes.cpu_seconds(leader) - before
        assert counter_leader() == (term, leader), "the leader has changed during the measurement"
        yield callers, report["ops_per_s"], cpu_seconds * 1e6 / report["acked"]
    processes.stop(*processes)
    shutil.rmtree(data / "run")


def part_callers(data):
    samples = collections.defaultdict(list)
    # The builds take turns, because a machine's speed varies over time.
    for number, (build, programs) in itertools.product(range(1, 4), builds.items()):
        for callers, rate, cpu_us in measure_callers(data, programs):
            log(f"round {number} of 3, {build} build, {callers} callers: {rate:,}/s, {cpu_us:.1f} us")
            samples[build, callers].append((rate, cpu_us))
    medians = {case: [statistics.median(column) for column in zip(*rounds)] for case, rounds in samples.items()}
    for callers in CALLERS:
        rate, cpu_us = medians["new", callers]
        text = f"{rate:,}/s, {cpu_us:.1f} us of the leader's CPU per write"
        if args.compare:
            old_rate, old_cpu_us = medians["old", callers]
            text += f"; {rate / old_rate:.2f}x of {old_rate:,}/s, {cpu_us / old_cpu_us:.2f}x of {old_cpu_us:.1f} us"
        result(f"writes of {callers:,} callers", text)


PARTS = {"fsync": part_fsync, "callers": part_callers, "random": part_random,
         "restart": part_restart, "group": part_group}
parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--only", choices=PARTS, help="run one part")
parser.add_argument("--store", choices=["rows", "sqlite"], nargs="+", default=["rows"], help="default: rows")
parser.add_argument("--mib", type=int, default=1024, help="size of the state (default: 1024)")
parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="set a node option of the store")
parser.add_argument("--programs", type=pathlib.Path, help="use the binaries in this directory instead of building them")
parser.add_argument("--compare", type=pathlib.Path, metavar="DIR", help="in `callers` and `random`, alternate with the binaries of an older build")
args = parser.parse_args()
if not args.programs:
    subprocess.run("cargo build --release -p jraft-example -p jraft-bench --bins --features sqlite".split(), cwd=ROOT, check=True)
    args.programs = TARGET / "release"
builds = {"new": args.programs} | ({"old": args.compare} if args.compare else {})
TARGET.mkdir(exist_ok=True)
for store, part in itertools.product(args.store, [args.only] if args.only else PARTS):
    # Not in /tmp, which may be a tmpfs, where fsync does nothing.
    data = pathlib.Path(tempfile.mkdtemp(prefix="on-disk.", dir=TARGET))
    try:
        with Processes(data) as processes:
            PARTS[part](data)
    finally:
        shutil.rmtree(data)

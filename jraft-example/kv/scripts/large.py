#!/usr/bin/env python3
"""Measures the memory and restart time of jraft-kv with a data set that exceeds its memory.

Fills three processes with incompressible 1 KiB values, and verifies random keys. Then kills one
process with SIGKILL under load and restarts it, and does the same with all three. The load
overwrites keys; each acknowledged write must survive. A restart is measured from the start of the
process until it answers a GET, and until `cluster status` shows all replicas as ready. The page
cache is not dropped, so this measures the crash of a process and not of a machine.

Fails if a value is wrong, a process exceeds 768 MiB of resident memory, or a restart exceeds 10 s.
Needs Linux, and free disk space of nine times the data set plus 1 GiB.
"""

import contextlib
import hashlib
import itertools
import random
import re
import shlex
import shutil
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True
import cluster
from cluster import Connection, Failure, log

MIB = 1 << 20
VALUE_BYTES = 1024
MAX_RSS_MIB, MAX_RESTART_SECONDS = 768, 10
WRITERS, PIPELINE = 6, 256
# How long the load runs before a kill, and how long a killed process stays down.
LOAD_SECONDS, DOWN_SECONDS = 3, 2
SAMPLED_KEYS = 20_000


def name(key):
    return b"key:%012d" % key


def value(key, version):
    return hashlib.shake_128(b"%d:%d" % (key, version)).digest(VALUE_BYTES)


def batches(keys):
    return (keys[start : start + PIPELINE] for start in range(0, len(keys), PIPELINE))


@contextlib.contextmanager
def in_background(*tasks):
    """Runs each task in a thread. Its argument is an event that is set at the end of the block."""
    stop = threading.Event()
    executor = ThreadPoolExecutor(len(tasks))
    futures = [executor.submit(task, stop) for task in tasks]
    try:
        yield futures
    finally:
        stop.set()
    for future in futures:
        future.result()


class Memory:
    """The peak of each server's memory in MiB, by field of /proc/PID/status, across restarts."""

    def __init__(self, servers):
        self.servers = servers
        self.peaks = {field: [0] * 3 for field in ["VmHWM", "RssAnon"]}

    def sample(self):
        for index, process in list(self.servers.processes.items()):
            with contextlib.suppress(OSError):
                status = Path(f"/proc/{process.pid}/status").read_text()
                for field, kib in re.findall(r"(VmHWM|RssAnon):\s*(\d+)", status):
                    self.peaks[field][index] = max(self.peaks[field][index], int(kib) // 1024)

    def watch(self, stop):
        while not stop.wait(0.1):
            self.sample()

    def __str__(self):
        cells = {field: " / ".join(map(str, peaks)) for field, peaks in self.peaks.items()}
        return f"peak RSS {cells['VmHWM']} MiB, peak anonymous {cells['RssAnon']} MiB"


class Data:
    """Writes and verifies the keys. Each writer owns the keys that equal its number mod WRITERS."""

    def __init__(self, servers, count):
        self.servers, self.count, self.filled = servers, count, [0] * WRITERS
        self.counter = itertools.count(1)
        # The last acknowledged version of each overwritten key.
        self.versions = {}
        # The versions whose write got no reply. It may apply at any time, so their keys are not
        # written again.
        self.unknown = {}

    def writers(self, method, *arguments):
        return [lambda stop, it=it: method(it, stop, *arguments) for it in range(WRITERS)]

    def write(self, connection, keys, version):
        commands = [("SET", name(key), value(key, version)) for key in keys]
        if others := set(connection.pipeline(commands)) - {b"OK"}:
            raise Failure(f"expected OK, got {others}")

    def fill(self, writer, stop):
        with Connection(self.servers.ports[writer % 3]) as connection:
            for keys in batches(range(writer, self.count, WRITERS)):
                if stop.is_set():
                    return
                self.write(connection, keys, 0)
                self.filled[writer] += len(keys)

    def overwrite(self, writer, stop, victims):
        """Overwrites random keys until it is stopped or its server is killed."""
        own_keys = range(writer, self.count, WRITERS)
        with Connection(self.servers.ports[writer % 3]) as connection:
            while not stop.is_set():
                keys = random.sample(own_keys, min(PIPELINE, len(own_keys)))
                keys, version = [key for key in keys if key not in self.unknown], next(self.counter)
                try:
                    self.write(connection, keys, version)
                except ConnectionError:
                    if writer % 3 not in victims:
                        raise
                    self.unknown.update(dict.fromkeys(keys, version))
                    return
                self.versions.update(dict.fromkeys(keys, version))

    def verify(self, index, keys):
        with Connection(self.servers.ports[index]) as connection:
            for batch in batches(keys):
                replies = connection.pipeline([("GET", name(key)) for key in batch])
                for key, reply in zip(batch, replies):
                    acknowledged = self.versions.get(key, 0)
                    versions = {acknowledged, self.unknown.get(key, acknowledged)}
                    if not any(reply == value(key, version) for version in versions):
                        raise Failure(f"server {index} has a wrong value for {name(key).decode()}")

    def verify_all_servers(self):
        """Reads random keys and all overwritten keys, a third of them through each server."""
        keys = list(
            {*random.sample(range(self.count), min(self.count, SAMPLED_KEYS)), *self.versions}
        )
        random.shuffle(keys)
        for index in range(3):
            self.verify(index, keys[index::3])
        with Connection(self.servers.ports[0]) as connection:
            if (count := connection.call("DBSIZE")) != self.count:
                raise Failure(f"expected {self.count} keys, got {count}")
        print(f"verified {len(keys):,} keys")


def fill(data, memory):
    start = reported = time.monotonic()
    with in_background(*data.writers(data.fill)) as writers:
        while not all(it.done() for it in writers):
            time.sleep(0.1)
            data.servers.check_running()
            if time.monotonic() > reported + 10:
                reported = time.monotonic()
                log(f"{sum(data.filled) / data.count:.0%} written; {memory}")
    seconds, mib = time.monotonic() - start, data.count * VALUE_BYTES / MIB
    print(f"wrote {mib:,.0f} MiB in {seconds:.1f} s, {mib / seconds:.1f} MiB/s; {memory}")


def answers_get(port):
    with Connection(port) as connection:
        return connection.call("GET", name(0)) is not None


def restart(data, memory, victims):
    """Kills and restarts the victims under load, and returns the seconds until they are ready."""
    servers = data.servers
    with in_background(*data.writers(data.overwrite, victims)):
        time.sleep(LOAD_SECONDS)
        memory.sample()
        servers.kill(*victims)
        time.sleep(DOWN_SECONDS)
        start = time.monotonic()
        for index in victims:
            servers.start(index)
        ports = [servers.ports[index] for index in victims]
        servers.wait_until("GET succeeds", lambda: all(map(answers_get, ports)), timeout=600)
        serving = time.monotonic() - start
        servers.wait_until("all replicas are ready", servers.are_replicas_ready, timeout=600)
        ready = time.monotonic() - start
    print(f"restart of {len(victims)} of 3: GET after {serving:.1f} s, ready after {ready:.1f} s")
    return ready


def main():
    parser = cluster.argument_parser(__doc__)
    parser.add_argument("--mib", type=int, default=2048, help="size of the values (default: 2048)")
    about = "extra arguments for `jraft-kv serve`"
    parser.add_argument("--serve", default="", metavar="ARGUMENTS", help=about)
    options = parser.parse_args()
    if options.mib < 1:
        parser.error("--mib must be positive")
    if not Path("/proc/self/status").exists():
        raise Failure("this script needs Linux")
    # Each of three replicas needs room for its database, its log, and compaction.
    needed, free = 9 * options.mib + 1024, shutil.disk_usage(cluster.data_root()).free // MIB
    if free < needed:
        raise Failure(f"{cluster.data_root()} needs {needed:,} MiB of free space, has {free:,}")
    sys.stdout.reconfigure(line_buffering=True)
    with cluster.Cluster(shlex.split(options.serve)) as servers:
        data, memory, restarts = (
            Data(servers, options.mib * MIB // VALUE_BYTES),
            Memory(servers),
            [],
        )
        with in_background(memory.watch):
            fill(data, memory)
            data.verify_all_servers()
            for victims in [[2], [0, 1, 2]]:
                restarts.append(restart(data, memory, victims))
                data.verify_all_servers()
        memory.sample()
        print(memory)
    targets = {
        f"peak RSS below {MAX_RSS_MIB} MiB": max(memory.peaks["VmHWM"]) < MAX_RSS_MIB,
        f"restart within {MAX_RESTART_SECONDS} s": max(restarts) <= MAX_RESTART_SECONDS,
    }
    for target, is_met in targets.items():
        print(f"{target}: {'met' if is_met else 'missed'}")
    return 0 if all(targets.values()) else 1


if __name__ == "__main__":
    cluster.run_main(main)

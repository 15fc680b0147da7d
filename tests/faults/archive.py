#!/usr/bin/env python3
"""Checks archives and backups in S3 with real processes, against `rclone serve s3` on loopback.

faults   Kills leaders, the archiver and the server under load, and restores random times.
errors   Checks wrong buckets and keys, damaged objects, long listings and large files.
cost     Measures the throughput with and without an archiver, its memory, and a restore.
"""

import argparse
import contextlib
import itertools
import json
import os
import pathlib
import random
import shutil
import signal
import socket
import statistics
import subprocess
import threading
import time
from bisect import bisect_left
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

from checked_rows import COUNTER_DIGITS, STORES, becomes_true, check, free_address, new_group

KINDS = ["app", *STORES]
ARCHIVE = "s3://bucket/counters"
KEYS = {"AWS_ACCESS_KEY_ID": "test-key", "AWS_SECRET_ACCESS_KEY": "test-secret"}
ROWS = 50
WRITES_PER_SECOND = 1000
MAX_LOSS_SECONDS = 15


class Site:
    """A group, an S3 server and an archiver."""

    def __init__(self, args, group):
        self.group, self.processes, self.rclone = group, group.processes, args.rclone
        self.address = free_address()
        self.bucket = group.root / "s3" / "bucket"
        self.bucket.mkdir(parents=True)
        self.names = (group.root / f"new{number}" for number in itertools.count())
        # With keys and an endpoint, the client contacts nothing else.
        inherited = {name: text for name, text in os.environ.items() if not name.startswith("AWS_")}
        endpoint = {"AWS_ENDPOINT_URL": f"http://{self.address}", "NO_PROXY": "127.0.0.1"}
        self.environment = inherited | KEYS | endpoint | {"TMPDIR": str(group.root)}
        self.start_server()

    def start_server(self):
        options = [f"--addr={self.address}", f"--auth-key={','.join(KEYS.values())}"]
        options += ["--config=", "--etag-hash="]
        self.processes.start("s3", [self.rclone, "serve", "s3", self.bucket.parent, *options])
        host, port = self.address.split(":")

        def is_listening():
            with contextlib.suppress(OSError), socket.create_connection((host, int(port))):
                return True

        check(becomes_true(is_listening, 30), "rclone does not listen")

    @contextlib.contextmanager
    def changing_bucket(self):
        """The server caches its listings, so its files are changed while it is stopped."""
        self.processes.stop("s3")
        yield
        self.start_server()

    def start_archiver(self, archive=ARCHIVE):
        words = [self.group.programs / "jraft-admin", self.group.peers, "archive", "run", archive]
        self.processes.start("archiver", [*words, "--keep=1d"], env=self.environment)

    def admin(self, *words, **variables):
        """Returns the exit status and the result."""
        command = [str(word) for word in [self.group.programs / "jraft-admin", *words, "--json"]]
        result = subprocess.run(command, capture_output=True, env=self.environment | variables)
        return result.returncode, json.loads(result.stdout)

    def run(self, *words):
        status, result = self.admin(*words)
        check(status == 0, f"{words}: {result}")
        return result

    def check_refused(self, words, expected, **variables):
        status, result = self.admin(*words, **variables)
        check(status == 1 and expected in result["message"], f"{words}: {status} {result}")

    def wait_until_archived(self, archive=ARCHIVE):
        now = time.time()

        def has_now():
            periods = self.admin("archive", "status", archive)[1].get("periods")
            return periods and seconds(periods[-1]["until"]) >= now

        check(becomes_true(has_now, 600, interval=0.5), "the archive does not advance")

    @contextlib.contextmanager
    def restored(self, backup):
        """Yields the client of a new group that has started from `backup`."""
        with new_group(self.group.programs, self.group.store, 1) as group:
            group.start(0, f"--recover-from={backup}", "--set=wal_segment_bytes=1048576")
            with group.client(0, 600) as call:
                yield call
        shutil.rmtree(backup)

    def restore_counters(self, *goal):
        """Returns the result of the extraction, and the counter of each row."""
        backup = next(self.names)
        extracted = self.run("archive", "extract", ARCHIVE, backup, *goal)
        with self.restored(backup) as call:
            values = call([{"get": {"start": row, "end": row + 1}} for row in range(ROWS)])
        return extracted, [int(value["value"][:COUNTER_DIGITS]) for value in values]


def seconds(text):
    return datetime.fromisoformat(text).timestamp()


class Record:
    """When each increment began, and the counters that were acknowledged by each time."""

    def __init__(self):
        self.begun = []
        self.acknowledged = [(0.0, [0] * ROWS)]

    def write(self, call):
        self.begun.append(time.time())
        outcomes = call([{"increment": row} for row in range(ROWS)])
        check(all("value" in outcome for outcome in outcomes), f"a write has failed: {outcomes}")
        counters = [int(outcome["value"][:COUNTER_DIGITS]) for outcome in outcomes]
        self.acknowledged.append((time.time(), counters))

    def before(self, instant):
        return self.acknowledged[bisect_left(self.acknowledged, (instant,)) - 1][1]

    def check(self, extracted, counters):
        minimums = self.before(seconds(extracted["has_writes_before"]))
        maximum = bisect_left(self.begun, seconds(extracted["lacks_writes_after"]))
        pairs = zip(minimums, counters, strict=True)
        check(all(low <= own <= maximum for low, own in pairs), f"{extracted} has {counters}")


@contextlib.contextmanager
def writing(group, record, rate):
    """Writes through all members, at no more than `rate` writes per second."""
    is_stopping = threading.Event()

    def write():
        with group.client(None) as call:
            while not is_stopping.is_set():
                record.write(call)
                is_stopping.wait(record.begun[-1] + ROWS / rate - time.time())

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            is_stopping.set()
    writer.result()


@contextlib.contextmanager
def new_site(args, kind, size, rows=ROWS, options=()):
    with new_group(args.programs, kind, size, args.logs) as group:
        group.options += options
        group.start_all()
        group.insert(rows)
        yield Site(args, group)


def inject(site, rng):
    """Kills two of the leader, the archiver and the server."""
    leader = site.group.leader()
    restarts = {
        leader: lambda: site.group.start(leader),
        "s3": site.start_server,
        "archiver": site.start_archiver,
    }
    victims = rng.sample(list(restarts), 2)
    for victim in victims:
        site.processes.stop(victim)
        time.sleep(rng.uniform(0, 2))
    # An archiver that cannot start exits.
    for victim in filter(victims.__contains__, restarts):
        restarts[victim]()


def check_faults(args, kind):
    rng, record = random.Random(args.seed), Record()
    with new_site(args, kind, 3) as site:
        site.start_archiver()
        with writing(site.group, record, WRITES_PER_SECOND):
            site.wait_until_archived()
            end = time.monotonic() + args.seconds
            while time.monotonic() < end:
                inject(site, rng)
                time.sleep(rng.uniform(2, 14))
            time.sleep(rng.uniform(5, 15))
            site.processes.stop("archiver")
            lost_at = time.time()
        site.processes.stop(*site.group.members)

        extracted, counters = site.restore_counters()
        record.check(extracted, counters)
        loss = lost_at - seconds(extracted["has_writes_before"])
        check(loss <= MAX_LOSS_SECONDS, f"the last {loss:.1f} s are lost")
        status = site.run("archive", "status", ARCHIVE)
        check(len(status["periods"]) == 1 and not status["gaps"], f"there are gaps: {status}")
        first, last = (seconds(status["periods"][0][end]) for end in ["from", "until"])
        for _ in range(args.restores):
            until = datetime.fromtimestamp(rng.uniform(first + 0.001, last), UTC)
            extracted, counters = site.restore_counters("--until", until.isoformat())
            check(seconds(extracted["lacks_writes_after"]) <= until.timestamp(), f"after {until}")
            record.check(extracted, counters)
    rate = len(record.begun) * ROWS / (record.begun[-1] - record.begun[0])
    print(f"{kind}: {args.restores} restores at {rate:.0f} writes/s; {loss:.1f} s were lost")


def check_access(site):
    peers, backup = site.group.peers, next(site.names)
    commands = [
        lambda place: [peers, "archive", "run", place, "--keep=1d"],
        lambda place: [peers, "backup", place],
        lambda place: ["archive", "status", place],
        lambda place: ["archive", "extract", place, backup],
        lambda place: ["verify-backup", place],
    ]
    for command in commands:
        site.check_refused(command("s3://other/a"), "the bucket does not exist")
        site.check_refused(command(ARCHIVE), "AWS_SECRET_ACCESS_KEY", AWS_SECRET_ACCESS_KEY="wrong")
        site.check_refused(command(ARCHIVE), "AWS_ACCESS_KEY_ID", AWS_ACCESS_KEY_ID="wrong")
        site.check_refused(command(ARCHIVE), "https://", AWS_ENDPOINT_URL=site.address)
    stored = [path for path in site.bucket.parent.rglob("*") if path != site.bucket]
    check(not stored and not backup.exists(), f"the failures have left {stored}")


def check_backups(site, rows):
    peers, place, copy = site.group.peers, "s3://bucket/nightly/a b+ü", next(site.names)
    saved = site.run(peers, "backup", place)
    check(saved["path"] == place and saved["bytes"] > 16 << 20, f"it needs no parts: {saved}")
    site.check_refused([peers, "backup", place], "is not empty")
    site.run("verify-backup", place)
    site.run("backup-to-sqlite", place, next(site.names))
    site.run("copy-backup", place, copy)
    query = [{"checksum": {"start": 0, "end": rows}}]
    with site.restored(copy) as restored, site.group.client(0) as original:
        check(restored(query) == original(query), "the restored rows differ")

    folder = site.bucket / place.removeprefix("s3://bucket/")
    with site.changing_bucket():
        os.truncate(folder / "database", 9 << 20)
    for words in ["verify-backup", place], ["copy-backup", place, copy]:
        site.check_refused(words, f"{place}/database")
    site.check_refused(["verify-backup", copy], "not a complete backup")
    with site.changing_bucket():
        (folder / "__raft_snapshot_meta").unlink()
    site.check_refused(["verify-backup", place], "is not a complete backup")


def check_interrupted_upload(site):
    place, folder = "s3://bucket/interrupted", site.bucket / "interrupted"
    with ThreadPoolExecutor(1) as pool:
        backup = pool.submit(site.admin, site.group.peers, "backup", place)
        check(becomes_true(folder.exists, 60, interval=0), "the upload does not begin")
        site.processes.stop("s3")
    status, result = backup.result()
    check(status == 1 and f"cannot write {place}" in result["message"], f"it reports {result}")
    site.start_server()
    site.check_refused(["verify-backup", place], place)


def check_long_listing(site):
    """S3 returns 1,000 names at a time."""
    site.start_archiver()
    site.wait_until_archived()
    site.processes.stop("archiver", how=signal.SIGTERM)
    before = site.run("archive", "status", ARCHIVE)
    [log] = site.bucket.glob("counters/*/log")
    with site.changing_bucket():
        for number in range(2500):
            (log / f"{0:016}-{0:016}-{number}-{number}-00000000").write_text("old")
    after = site.run("archive", "status", ARCHIVE)
    check(after["segments"] == before["segments"] + 2500, f"the listing is incomplete: {after}")

    site.start_archiver()
    is_pruned = becomes_true(lambda: len(list(log.iterdir())) < 10, 120, interval=0.5)
    check(is_pruned, "segments from before the first base remain")
    site.restore_counters()


def check_errors(args):
    rows = 40_000
    with new_site(args, "sqlite", 1, rows) as site:
        check_access(site)
        check_backups(site, rows)
        check_interrupted_upload(site)
        check_long_listing(site)
        site.processes.stop("archiver", how=signal.SIGTERM)
        left = list(site.group.root.glob("jraft-admin-*"))
        check(not left, f"temporary directories remain: {left}")


def measure_throughput(site, duration):
    calls = [{"increment": number % ROWS} for number in range(2000)]
    with site.group.client(site.group.leader()) as call:
        start, count = time.monotonic(), 0
        while time.monotonic() < start + duration:
            count += sum("value" in outcome for outcome in call(calls))
    return count / (time.monotonic() - start)


def measure_cost(args, kind):
    """The archive is a directory, so that the server's CPU time does not count."""
    with new_site(args, kind, 3) as site:
        ratios = []
        for _ in range(7):
            alone, archive = measure_throughput(site, 5), next(site.names)
            site.start_archiver(archive)
            site.wait_until_archived(archive)
            ratios.append(measure_throughput(site, 5) / alone)
            site.processes.stop("archiver")
            shutil.rmtree(archive)
    print(f"{kind}: {alone:.0f} writes/s, with an archiver {statistics.median(ratios):.0%} of that")


def measure_memory(args, megabytes):
    with new_site(args, "rows", 1, rows=megabytes * 1100) as site:
        archive = next(site.names)
        site.start_archiver(archive)
        site.wait_until_archived(archive)
        size = site.run("archive", "status", archive)["bytes"] / 1e6
        print(f"a base of {size:.0f} MB: {site.processes.peak_mib('archiver'):.0f} MiB of memory")


def measure_restore(args, kind):
    """Compares a restore with a follower that receives and applies the same entries."""
    query = [{"checksum": {"start": 0, "end": ROWS}}]
    with new_site(args, kind, 3, options=["--set=log_retention_bytes=8000000000"]) as site:
        group, archive, backup = site.group, next(site.names), next(site.names)
        site.start_archiver(archive)
        site.wait_until_archived(archive)
        follower = (group.leader() + 1) % 3
        site.processes.stop(follower, how=signal.SIGTERM)
        with group.client(group.leader()) as call:
            for _ in range(args.entries // 2000):
                call([{"increment": number % ROWS} for number in range(2000)])
        time.sleep(2)
        site.processes.stop("archiver", how=signal.SIGTERM)

        start = time.monotonic()
        group.start(follower)
        with group.client(follower, 600) as call:
            expected = call(query)
        caught_up = time.monotonic()
        site.run("archive", "extract", archive, backup)
        extracted = time.monotonic()
        with site.restored(backup) as call:
            check(call(query) == expected, "the restored rows differ")
            restored = time.monotonic()
    print(
        f"{kind}: {args.entries} entries take a follower {caught_up - start:.1f} s, an extraction "
        f"{extracted - caught_up:.1f} s, and its restore {restored - extracted:.1f} s"
    )


def main():
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=formatter)
    parser.add_argument("parts", nargs="*", choices=["faults", "errors", "cost"])
    parser.add_argument("--programs", type=os.path.abspath, default="target/release")
    parser.add_argument("--rclone", default="rclone", help="version 1.65 or newer")
    parser.add_argument("--logs", type=pathlib.Path)
    parser.add_argument("--kind", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--seconds", type=float, default=40, help="of faults, for each kind")
    parser.add_argument("--restores", type=int, default=50, help="for each kind")
    parser.add_argument("--entries", type=int, default=1_000_000, help="of the measured restore")
    parser.add_argument("--megabytes", type=int, nargs="*", default=[100, 2000], help="of a base")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    args = parser.parse_args()
    args.programs = pathlib.Path(args.programs)
    parts = args.parts or ["errors", "faults"]
    print(f"seed {args.seed}")
    if "errors" in parts:
        check_errors(args)
    for kind in args.kind if "faults" in parts else []:
        check_faults(args, kind)
    for kind in args.kind if "cost" in parts else []:
        measure_cost(args, kind)
        measure_restore(args, kind)
    for megabytes in args.megabytes if "cost" in parts else []:
        measure_memory(args, megabytes)
    print("PASS")


if __name__ == "__main__":
    main()

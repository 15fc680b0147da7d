#!/usr/bin/env python3
"""Corrupts database pages of real processes, and checks every value that they return.

random     Flips a bit, zeroes a page or swaps two, in a database or its WAL, under load. The member
           leads or follows, and is running, stopped or killed. The group must become healthy by
           itself, and no read, reply, repaired member or backup may have a wrong value.
no-intact  Every member has a different bad page, in a group of three and in a group of one. Nothing
           may be deleted, and only the calls that need such a page may fail.
"""

import argparse
import contextlib
import itertools
import os
import pathlib
import random
import shutil
import signal
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from checked_rows import STORES, Group, Model, becomes_true, check, new_group, value_of

PAGE_BYTES = 4096
ROWS = 3000
# The load uses only these, so only the periodic check finds damage in the others.
HOT_ROWS = ROWS // 2
# More than the rows of a page and of its neighbors.
NEARBY_ROWS = 16
# A client retries a call that meets a bad page, because another member could serve it.
FAILURE_TIMEOUT_SECONDS = 5
CHECK_INTERVAL_SECONDS = 2
# The rows per batch of each client, and the seconds between batches.
LOADS = {"steady": (4, 0.1), "bursty": (300, 3.0)}
SECOND_FAULTS = ["kill", "kill-leader", "pause", "pause-leader", "corrupt", "backup"]
DETECTED = "the database is corrupt"
REPAIRED = "installed snapshot"


def damage(path: pathlib.Path, rng: random.Random) -> str:
    """Changes pages that are not empty, and describes that. Raises `IndexError` without any."""
    with path.open("r+b", buffering=0) as file:

        def read(page: int) -> bytearray:
            return bytearray(os.pread(file.fileno(), PAGE_BYTES, page * PAGE_BYTES))

        def write(page: int, contents: bytes | bytearray) -> None:
            os.pwrite(file.fileno(), contents, page * PAGE_BYTES)

        count = os.fstat(file.fileno()).st_size // PAGE_BYTES
        pages = [page for page in range(count) if read(page).strip(b"\0")]
        # Headers, roots and checksums are few, but have the most special cases.
        page = rng.choice(pages[:4] if rng.random() < 0.2 else pages)
        contents = read(page)
        match rng.choice(["flip", "zero", "swap"]):
            case "flip":
                byte = rng.randrange(PAGE_BYTES)
                flipped = bytes([contents[byte] ^ 1 << rng.randrange(8)])
                os.pwrite(file.fileno(), flipped, page * PAGE_BYTES + byte)
                return f"flipped a bit of byte {byte} of page {page}"
            case "zero":
                write(page, bytes(PAGE_BYTES))
                return f"zeroed page {page}"
            case _:
                other = rng.choice([other for other in pages if other != page])
                write(page, read(other))
                write(other, contents)
                return f"swapped pages {page} and {other}"


def corrupt(group: Group, member: int, rng: random.Random) -> str:
    state = rng.choice(["running", "running", "stopped", "killed"])
    if state != "running":
        group.processes.stop(member, how=signal.SIGTERM if state == "stopped" else signal.SIGKILL)
    while True:
        # A WAL can be empty, and a running member can shorten or delete a file meanwhile.
        with contextlib.suppress(IndexError, FileNotFoundError):
            path = rng.choice(group.files(member))
            description = damage(path, rng)
            break
    if state != "running":
        group.start(member)
    return f"{description} of {path.name} of {state} member {member}"


def spans(rows: range, length: int) -> list[range]:
    return [rows[start : start + length] for start in range(0, len(rows), length)]


@contextlib.contextmanager
def load(group: Group, model: Model, kind: str) -> Iterator[None]:
    """Increments and reads rows through each member."""
    batch, pause = LOADS[kind]
    is_stopping = threading.Event()

    def run(member: int) -> None:
        own_rows = range(member, HOT_ROWS, len(group.members))
        with group.client(member) as call:
            while not is_stopping.wait(random.uniform(0, 2 * pause)):
                model.increment(call, random.sample(own_rows, batch))
                model.read(call, random.sample(spans(range(HOT_ROWS), 4), batch // 4))

    with ThreadPoolExecutor() as pool:
        clients = [pool.submit(run, member) for member in group.members]
        try:
            yield
        finally:
            is_stopping.set()
    for client in clients:
        client.result()


def check_member(
    group: Group, model: Model, member: int, minimums: list[int] | None = None
) -> None:
    with group.client(member) as call:
        failures = model.read(call, spans(model.rows, 100), minimums)
    check(not failures, f"healthy member {member} fails reads: {failures}")


def check_backup(group: Group, model: Model) -> bool:
    """Takes a backup, and checks all rows of a group that starts from it, unless it has failed."""
    backup = group.root / "backup"
    minimums = list(model.acknowledged)
    result = group.admin("backup", backup)
    if result.returncode == 0:
        with new_group(group.programs, group.store, 1) as restored:
            restored.start(0, f"--recover-from={backup}")
            restored.wait_until_healthy()
            check_member(restored, model, 0, minimums)
    else:
        print(f"  the backup has failed: {result.stdout.strip()}{result.stderr.strip()}")
    shutil.rmtree(backup, ignore_errors=True)
    return result.returncode == 0


def interrupt(group: Group, fault: str, member: int, rng: random.Random) -> None:
    """Kills or pauses a member for a while."""
    target = group.leader() if fault.endswith("-leader") else member
    if fault.startswith("kill"):
        group.processes.stop(target)
        group.start(target)
    else:
        group.processes[target].send_signal(signal.SIGSTOP)
        time.sleep(rng.uniform(0.5, 4))
        group.processes[target].send_signal(signal.SIGCONT)


def run_fault(group: Group, model: Model, second: str, rng: random.Random) -> list[str]:
    """Injects a fault, waits until the group has recovered, and returns the results to count."""
    leader = group.leader()
    others = [member for member in group.members if member != leader]
    victim = leader if rng.random() < 0.5 else rng.choice(others)
    victims = [victim]
    if second == "corrupt":
        victims.append(rng.choice([member for member in group.members if member != victim]))

    def count(pattern: str) -> int:
        return sum(group.count_in_log(member, pattern) for member in victims)

    detections, repairs = count(DETECTED), count(REPAIRED)
    for member in victims:
        role = "leader" if member == leader else "follower"
        print(f"{time.strftime('%X')} {corrupt(group, member, rng)} ({role})", flush=True)
    results = []
    if second == "none" and rng.random() < 0.2:
        results.append("backups checked" if check_backup(group, model) else "backups failed")
    is_detected = becomes_true(lambda: count(DETECTED) > detections, CHECK_INTERVAL_SECONDS + 1)
    if is_detected and second not in ("none", "corrupt"):
        # The leader's check takes the first part of this time, and the transfer the rest.
        time.sleep(rng.uniform(0, rng.choice([0.2, 1.5])))
        print(f"  second fault: {second}", flush=True)
        if second == "backup":
            results.append("backups checked" if check_backup(group, model) else "backups failed")
        else:
            interrupt(group, second, victim, rng)
        results.append(f"second fault {second}")
    group.wait_until_healthy()
    # No damage may remain unnoticed, or the next faults could leave no member intact.
    group.wait_for_success("check-hash")
    group.wait_until_healthy()
    for member in victims:
        check_member(group, model, member)
    if count(REPAIRED) > repairs:
        return [*results, "repaired"]
    return [*results, "detected and overwritten" if count(DETECTED) > detections else "harmless"]


def run_random(args: argparse.Namespace, store: str) -> None:
    rng = random.Random(args.seed)
    model = Model(ROWS)
    results: Counter[str] = Counter()
    with new_group(args.programs, store, 3, args.logs) as group:
        group.options.append(f"--set=hash_check_interval_secs={CHECK_INTERVAL_SECONDS}")
        if args.second != ["none"]:
            # A transfer must last long enough to be interrupted.
            group.options.append(f"--set=snapshot_bytes_per_sec={ROWS * 600}")
        group.start_all()
        group.insert(ROWS)
        group.wait_for_success("check-hash")
        for _, kind in zip(range(args.faults), itertools.cycle(args.load)):
            with load(group, model, kind):
                results.update(run_fault(group, model, rng.choice(args.second), rng))
        for member in group.members:
            check_member(group, model, member)
        check(check_backup(group, model), "the backup of a healthy group must succeed")
    for counts in (results, model.outcomes):
        print(f"{store}:", ", ".join(f"{name}: {count}" for name, count in sorted(counts.items())))
    check(results["repaired"], "no fault was detected and repaired")


def corrupt_row(group: Group, member: int, row: int) -> None:
    """Changes each copy of a row, because the rows store can have older ones."""
    value = value_of(row, 0).encode()
    for path in group.files(member):
        path.write_bytes(path.read_bytes().replace(value, b"1" + value[1:]))


def check_calls_around_bad_page(
    group: Group, model: Model, member: int, bad_rows: list[int]
) -> None:
    bad_row = bad_rows[member]
    # A write to the bad page of any member would meet that page when it is replayed.
    distant = [row for row in model.rows if all(abs(row - bad) > NEARBY_ROWS for bad in bad_rows)]
    others = spans(model.rows[: bad_row - NEARBY_ROWS], 100)
    others += spans(model.rows[bad_row + NEARBY_ROWS :], 100)
    with group.client(member, FAILURE_TIMEOUT_SECONDS) as call:
        check(model.read(call, [range(bad_row, bad_row + 1)]), "a read of a bad page must fail")
        if member == group.leader():
            check(model.increment(call, [bad_row]), "a write to a bad page must fail")
    with group.client(member) as call:
        check(not model.increment(call, distant), "writes to other pages fail")
        check(not model.read(call, others), "reads of other pages fail")


def run_without_intact_member(args: argparse.Namespace, store: str, size: int) -> None:
    model = Model(ROWS)
    with new_group(args.programs, store, size, args.logs) as group:
        group.options.append(f"--set=hash_check_interval_secs={CHECK_INTERVAL_SECONDS}")
        group.start_all()
        group.insert(ROWS)
        group.wait_for_success("check-hash")
        group.processes.stop(*group.members, how=signal.SIGTERM)
        bad_rows = [(member + 1) * ROWS // 4 for member in group.members]
        for member, row in enumerate(bad_rows):
            corrupt_row(group, member, row)
        # The second start has to find the pages again, and replays the writes of the first.
        for _ in range(2):
            group.start_all()
            is_reported = becomes_true(lambda: are_all_corrupt(group), 30, interval=0.2)
            check(is_reported, f"each member must be reported: {group.admin('status').stdout}")
            for member in group.members:
                check_calls_around_bad_page(group, model, member, bad_rows)
            check(not check_backup(group, model), "a backup needs an intact member")
            group.processes.stop(*group.members)
        for member, row in enumerate(bad_rows):
            bad_value = b"1" + value_of(row, 0).encode()[1:]
            is_kept = any(bad_value in path.read_bytes() for path in group.files(member))
            check(is_kept and not group.count_in_log(member, REPAIRED), "a database was deleted")
    print(f"{store}: a group of {size} without an intact member serves all other pages")


def are_all_corrupt(group: Group) -> bool:
    status = group.admin("status").stdout
    return all(f"database of {address} is corrupt" in status for address in group.addresses)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--programs", type=pathlib.Path, default="target/release")
    parser.add_argument("--logs", type=pathlib.Path, help="a directory that keeps the logs")
    choices = {
        "case": ["no-intact", "random"],
        "store": STORES,
        "load": list(LOADS),
        "second": ["none", *SECOND_FAULTS],
    }
    for name, values in choices.items():
        parser.add_argument(
            f"--{name}", nargs="+", choices=values, default=values, help="default: all"
        )
    parser.add_argument("--faults", type=int, default=200, help="per store; default: %(default)s")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    args = parser.parse_args()
    print(f"seed {args.seed}")
    for store in args.store:
        if "no-intact" in args.case:
            for size in (3, 1):
                run_without_intact_member(args, store, size)
        if "random" in args.case:
            run_random(args, store)
    print("PASS")


if __name__ == "__main__":
    main()

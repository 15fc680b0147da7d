#!/usr/bin/env python3
"""Checks concurrent reads and writes of real processes while two faults overlap."""

import argparse
import pathlib
import random
import re
import signal
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from checked_rows import STORES, Group, Model, check, new_group

ROWS = 60
# The queries per batch, and the mean seconds between batches.
READERS = [(200, 0.01), (8, 0.002), (600, 1.0)]
# A writer has no queries.
WRITER = (None, 0.01)


def inject(group: Group, rng: random.Random, faults: Counter[str]) -> None:
    leader = group.leader()
    victims = rng.sample(group.members, 2)
    kinds = [rng.choice(["kill", "pause"]) for _ in victims]
    for member, kind in zip(victims, kinds, strict=True):
        faults[f"{kind} {'leader' if member == leader else 'follower'}"] += 1
        if kind == "kill":
            group.processes.stop(member)
        else:
            group.processes[member].send_signal(signal.SIGSTOP)
        time.sleep(rng.uniform(0, rng.choice([0.3, 2.5])))
    for member, kind in rng.sample(list(zip(victims, kinds, strict=True)), 2):
        if kind == "kill":
            group.start(member)
        else:
            group.processes[member].send_signal(signal.SIGCONT)
        time.sleep(rng.uniform(0, 0.3))
    group.check_running()


def run(args: argparse.Namespace, store: str) -> None:
    rng = random.Random(args.seed)
    model = Model(ROWS)
    faults: Counter[str] = Counter()
    errors: Counter[str] = Counter()
    durations: list[float] = []
    is_stopping = threading.Event()

    def load(member: int, size: int | None, pause: float) -> None:
        with group.client(member, 20) as call:

            def timed(calls):
                start = time.monotonic()
                outcomes = call(calls)
                durations.append(time.monotonic() - start)
                failures = [outcome for outcome in outcomes if "value" not in outcome]
                errors.update(re.sub(r"\d+", "N", str(failure)) for failure in failures)
                return outcomes

            while not is_stopping.wait(random.uniform(0, 2 * pause)):
                if size is None:
                    model.increment(timed, list(range(member, ROWS, 3)))
                else:
                    rows = random.choices(model.rows, k=size)
                    model.read(timed, [range(row, row + 1) for row in rows])

    with new_group(args.programs, store, 3, args.logs) as group:
        group.options += [f"--set={setting}" for setting in args.set]
        group.start_all()
        group.insert(ROWS)
        patterns = [WRITER, *READERS]
        loads = [(member, size, pause) for member in group.members for size, pause in patterns]
        with ThreadPoolExecutor(len(loads)) as pool:
            clients = [pool.submit(load, *arguments) for arguments in loads]
            try:
                end = time.monotonic() + args.seconds
                while time.monotonic() < end:
                    time.sleep(rng.uniform(0.5, 1.5))
                    inject(group, rng, faults)
            finally:
                is_stopping.set()
        for client in clients:
            client.result()
        group.wait_until_healthy()
        group.wait_for_success("check-hash")
        for member in group.members:
            with group.client(member) as call:
                check(not model.read(call, [model.rows]), f"member {member} fails a read")
            check(not group.count_in_log(member, "panicked"), f"member {member} has panicked")
        installs = sum(group.count_in_log(member, "installed snapshot") for member in group.members)
    print(f"{store}: {dict(model.outcomes)}\n  faults: {dict(faults)}\n  errors: {dict(errors)}")
    print(f"  slowest batch: {max(durations):.1f} s, installed snapshots: {installs}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=pathlib.Path, default="target/release")
    parser.add_argument("--logs", type=pathlib.Path)
    parser.add_argument("--store", nargs="+", choices=STORES, default=STORES)
    parser.add_argument("--set", nargs="+", default=[], help="options of the members")
    parser.add_argument("--seconds", type=float, default=25)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    args = parser.parse_args()
    print(f"seed {args.seed}")
    for store in args.store:
        run(args, store)
    print("PASS")


if __name__ == "__main__":
    main()

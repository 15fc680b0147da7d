#!/usr/bin/env python3
"""Updates, indexes, repairs and restores a database that is larger than the memory of a member.

Each member has a memory cgroup, which also counts its page cache, and can write only to its data
directory. This needs root. The update and the index apply only to SQLite.
"""

import argparse
import contextlib
import os
import pathlib
import re
import shutil
import signal
import time
import zlib
from collections.abc import Iterator

from checked_rows import STORES, Group, becomes_true, check, new_group, value_of

MIB = 1 << 20
# The disk space of one row, including the unused part of its page.
ROW_BYTES = 1024
ROWS_PER_CHECKSUM = 2000
TIMEOUT_SECONDS = 900
# Joins the cgroup $1, and makes all mounts but $2 read-only. `mount -o remount` is not recursive.
CONFINE = """
    set -e
    echo $$ >"$1/cgroup.procs"
    mount --bind "$2" "$2"
    findmnt --list --noheadings --output TARGET --options rw | while read -r target; do
        case $target in "$2" | /proc*) ;; *) mount -o remount,bind,ro "$target" ;; esac
    done
    test ! -w /tmp -a ! -w /var/tmp -a ! -w .
    shift 2
    exec "$@"
"""


@contextlib.contextmanager
def memory_cgroup(name: str, mib: int) -> Iterator[pathlib.Path]:
    root = pathlib.Path("/sys/fs/cgroup")
    # Version 1 can nest it in the cgroup of this process. Version 2 cannot.
    if own := re.search(r":memory:/(.*)", pathlib.Path("/proc/self/cgroup").read_text()):
        path = root / "memory" / own[1] / name
        limits = {"memory.limit_in_bytes": mib * MIB, "memory.swappiness": 0}
    else:
        path = root / name
        limits = {"memory.max": mib * MIB, "memory.swap.max": 0}
    path.mkdir()
    try:
        for file, limit in limits.items():
            (path / file).write_text(str(limit))
        yield path
    finally:
        path.rmdir()


class Run:
    def __init__(self, group: Group, cgroups: list[pathlib.Path], rows: int) -> None:
        self.group = group
        self.cgroups = cgroups
        self.rows = rows
        self.is_updated = False

    def start(self, member: int, *options: str) -> None:
        data = self.group.data_dir(member)
        data.mkdir(mode=0o700, exist_ok=True)
        wrapper = ["unshare", "--mount", "sh", "-c", CONFINE, "sh", self.cgroups[member], data]
        self.group.start(member, *options, wrapper=wrapper)

    @contextlib.contextmanager
    def step(self, name: str) -> Iterator[None]:
        """Times a step, after which the group must become healthy."""
        started = time.monotonic()
        yield
        self.group.wait_until_healthy()
        peak = max(map(self.group.processes.peak_mib, self.group.members))
        size = max(path.stat().st_size for path in self.group.files(0)) // MIB
        print(
            f"{self.group.store}: {name} in {time.monotonic() - started:.0f} s; "
            f"file of {size} MiB, at most {peak:.0f} MiB resident",
            flush=True,
        )

    def write_sql(self, statement: str) -> None:
        self.group.run_admin("sql", "--write", f"--time-limit={TIMEOUT_SECONDS}s", statement)

    def check_rows(self, member: int) -> None:
        with self.group.client(member) as call:
            for start in range(0, self.rows, ROWS_PER_CHECKSUM):
                end = min(start + ROWS_PER_CHECKSUM, self.rows)
                values = "".join(value_of(row, 0) for row in range(start, end)).encode()
                expected = zlib.crc32(values.upper() if self.is_updated else values)
                (outcome,) = call([{"checksum": {"start": start, "end": end}}])
                check(outcome == {"value": str(expected)}, f"rows from {start}: {outcome}")

    def repair(self) -> None:
        group = self.group
        member = (group.leader() + 1) % len(group.members)
        repairs = group.count_in_log(member, "installed snapshot")
        with self.step("repaired a member with bad pages"):
            group.processes.stop(member, how=signal.SIGTERM)
            with group.files(member)[0].open("r+b") as file:
                # A single page could be a free one.
                size = file.seek(0, os.SEEK_END)
                for offset in range(size // 20, size, size // 20):
                    file.seek(offset)
                    file.write(b"damage")
            self.start(member)
            group.wait_until_healthy()
            group.admin("check-hash")
            is_repaired = becomes_true(
                lambda: group.count_in_log(member, "installed snapshot") > repairs,
                TIMEOUT_SECONDS,
                interval=0.5,
            )
            check(is_repaired, "the member was not repaired")
        self.check_rows(member)

    def restore(self) -> None:
        group = self.group
        backup = group.root / "backup"
        with self.step("backed up"):
            group.run_admin("backup", backup)
        with self.step("restored"):
            group.processes.stop(*group.members)
            for member in group.members:
                shutil.rmtree(group.data_dir(member))
                self.start(member, f"--recover-from={backup}")
        self.check_rows(group.leader())

    def execute(self) -> None:
        with self.step(f"inserted {self.rows} rows"):
            for member in self.group.members:
                self.start(member)
            self.group.insert(self.rows)
        if self.group.store == "sqlite":
            with self.step("updated all rows in one statement"):
                self.write_sql("UPDATE rows SET value = CAST(upper(value) AS BLOB)")
                self.is_updated = True
            with self.step("indexed all values"):
                self.write_sql("CREATE INDEX rows_by_value ON rows(value)")
        self.repair()
        self.restore()


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--programs", type=pathlib.Path, default="target/release")
    parser.add_argument("--logs", type=pathlib.Path, help="a directory that keeps the logs")
    parser.add_argument("--store", nargs="+", choices=STORES, default=STORES, help="default: all")
    parser.add_argument("--memory-mib", type=int, default=256, help="default: %(default)s")
    parser.add_argument("--data-mib", type=int, default=1024, help="default: %(default)s")
    args = parser.parse_args()
    for store in args.store:
        with contextlib.ExitStack() as stack:
            names = [f"jraft-{os.getpid()}-{member}" for member in range(3)]
            cgroups = [stack.enter_context(memory_cgroup(name, args.memory_mib)) for name in names]
            group = stack.enter_context(new_group(args.programs, store, len(names), args.logs))
            group.timeout_seconds = TIMEOUT_SECONDS
            Run(group, cgroups, args.data_mib * MIB // ROW_BYTES).execute()
    print("PASS")


if __name__ == "__main__":
    main()

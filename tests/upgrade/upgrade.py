#!/usr/bin/env python3
"""Upgrades real processes from a commit to the working tree, as docs/tasks/upgrade.md describes.

A remote client of the old commit writes and reads throughout, and must see no error, and no lost
or repeated write. On the way, one member is rolled back, one loses its disk, and the jraft-admin of
each commit must be right about the members of both.

examples:
  tests/upgrade/upgrade.py
  tests/upgrade/upgrade.py --from v0.2.0 sqlite
"""

import argparse
import re
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from harness import (
    ROOT,
    Build,
    CheckError,
    Deployment,
    Processes,
    require,
    run,
    wait_until,
)

KINDS = ["app", "sqlite", "rows", "app-cluster", "sqlite-cluster"]
# With more machines than replicas, some shards have only upgraded members before the last restart.
MACHINES = 4
SHARDS = 4
WRITES_BETWEEN_STEPS = 300
# Longer than a leader waits before it records new versions.
RECORDING_SECONDS = 6
REFUSAL_SECONDS = 1
CONVERTED_DATABASE_REFUSAL = "no such column: value"
# An old build meets the new protocol version in the log, or in a snapshot with a new library state.
PROTOCOL_REFUSAL = (
    "the group uses protocol version|written by another version of jraft|library state has format"
)


def current_protocol_version() -> int:
    source = ROOT / "jraft-core/consensus/src/peer_reports/versions.rs"
    return int(re.findall(r"const PROTOCOL_VERSION: u32 = (\d+)", source.read_text())[0])


class Upgrade:
    """The upgrade of one deployment."""

    def __init__(self, old: Build, new: Build, deployment: Deployment) -> None:
        self.old = old
        self.new = new
        self.deployment = deployment
        self.processes = deployment.processes

    def run(self) -> None:
        deployment = self.deployment
        *first, last = deployment.numbers
        deployment.has_seeds = not deployment.is_cluster
        deployment.create(self.old, SHARDS)
        run(*deployment.command(self.old, "fill", 0))
        self.processes.start("client", deployment.command(self.old, "load"))
        self.await_writes()
        old_versions = self.protocol_versions(self.old)

        for number in first:
            self.restart(number, self.new)
        self.check_mixed_builds(last)
        require(self.protocol_versions(self.new) == old_versions, "a new format is used too early")
        if old_versions != {current_protocol_version()}:
            self.await_status(f"waits for {deployment.addresses[last]}.")
        self.restart(0, self.old)
        self.restart(0, self.new)

        self.restart(last, self.new)
        new_versions = {current_protocol_version()}
        wait_until("the log records it", lambda: self.protocol_versions(self.new) == new_versions)
        if new_versions != old_versions:
            self.check_rollback_is_refused()
        self.check_health()
        self.check_newer_client_is_refused()
        self.stop_client()
        run(*deployment.command(self.old, "fill", 1))
        run(*deployment.command(self.new, "fill", 2))

    def restart(self, number: int, build: Build) -> None:
        print(f"  restarting process {number} with {build.name}", flush=True)
        deployment = self.deployment
        for tool in (self.old, self.new):
            deployment.admin(tool, "can-restart", deployment.addresses[number], "--wait", 60)
        deployment.stop([number])
        self.await_writes()
        for tool in (self.old, self.new):
            answer = deployment.admin(tool, "can-restart", must_succeed=False)
            is_refused = answer.returncode == 1 and answer.stdout.startswith("No.")
            require(is_refused, f"while a process is down, {tool.name} answers: {answer}")
        if build is self.old and self.has_converted_database():
            self.start_and_expect_refusal(number, CONVERTED_DATABASE_REFUSAL)
            database = "raft/database" if deployment.is_cluster else "database"
            shutil.rmtree(deployment.data / str(number) / database)
        deployment.start(build, [number])
        deployment.wait_until_listening()
        self.await_writes()

    def has_converted_database(self) -> bool:
        """Returns whether the new build adds checksums, which the old one cannot maintain."""
        source = f"{self.old.name}:jraft-core/db/vfs/src/page.rs"
        lookup = run("git", "-C", ROOT, "cat-file", "-e", source, must_succeed=False)
        return self.deployment.kind.startswith("sqlite") and lookup.returncode != 0

    def check_mixed_builds(self, old_member: int) -> None:
        """Lets each build lead the other, and repair it."""
        deployment = self.deployment
        self.check_health()
        if deployment.is_cluster:
            time.sleep(RECORDING_SECONDS)
            return
        for leader, build_of_lost, lost in ((old_member, self.new, 0), (0, self.old, old_member)):
            print(f"  process {leader} leads, and repairs process {lost}", flush=True)
            address = deployment.addresses[leader]
            deployment.admin(self.new, "--group", deployment.kind, "transfer", address)
            # A database saves only a checkpoint, for which the command exits with 1.
            deployment.admin(self.new, "snapshot", address, must_succeed=False)
            time.sleep(RECORDING_SECONDS)
            deployment.kill([lost])
            shutil.rmtree(deployment.data / str(lost))
            deployment.start(build_of_lost, [lost])
            self.await_writes()
            self.check_health()

    def check_health(self) -> None:
        for tool in (self.old, self.new):
            self.deployment.wait_until_healthy(tool)
            self.deployment.admin(tool, "check-hash")

    def await_status(self, text: str) -> None:
        def has_text() -> bool:
            return text in self.deployment.admin(self.new, "status", must_succeed=False).stdout

        wait_until(f"`status` prints {text!r}", has_text)

    def check_rollback_is_refused(self) -> None:
        self.deployment.wait_until_healthy(self.new)
        self.deployment.stop([0])
        is_converted = self.has_converted_database()
        refusal = CONVERTED_DATABASE_REFUSAL if is_converted else PROTOCOL_REFUSAL
        self.start_and_expect_refusal(0, refusal)
        self.deployment.start(self.new, [0])
        self.await_writes()

    def start_and_expect_refusal(self, number: int, refusal: str) -> None:
        earlier_log = self.processes.log(number)
        self.deployment.start(self.old, [number])
        wait_until(
            "the old build refuses the data",
            lambda: bool(re.search(refusal, self.processes.log(number).removeprefix(earlier_log))),
        )
        self.deployment.kill([number])

    def check_newer_client_is_refused(self) -> None:
        deployment = self.deployment
        if deployment.is_cluster:
            return
        probe = (self.new.subject, deployment.kind, deployment.addresses[0], "probe")
        run(*probe, deployment.kind, 1)
        started = time.monotonic()
        result = run(*probe, deployment.kind, 255, must_succeed=False)
        require("the client message has format 255" in result.stderr, f"no refusal: {result}")
        require(time.monotonic() - started < REFUSAL_SECONDS, "the refusal is late")

    def protocol_versions(self, tool: Build) -> set[int]:
        """Returns those that the groups record, from the library state in a backup."""
        with tempfile.TemporaryDirectory() as backup:
            self.deployment.admin(tool, "backup", backup)
            files = Path(backup).glob("**/jraft.app")
            return {int.from_bytes(file.read_bytes()[13:17]) for file in files}

    def progress(self) -> tuple[int, int]:
        """Returns the client's writes so far, and the milliseconds that the slowest has taken."""
        require(self.processes["client"].poll() is None, "the old client has failed")
        reports = re.findall(r"^(\d+) (\d+)\n", self.processes.log("client"), re.MULTILINE)
        writes, slowest = reports[-1] if reports else (0, 0)
        return int(writes), int(slowest)

    def await_writes(self) -> None:
        target = self.progress()[0] + WRITES_BETWEEN_STEPS
        wait_until("the old client makes progress", lambda: self.progress()[0] >= target)

    def stop_client(self) -> None:
        writes, slowest = self.progress()
        client = self.processes["client"]
        self.processes.stop("client", how=signal.SIGTERM)
        require(client.returncode == 0, "the old client has failed")
        print(f"  {writes} writes without an error; the slowest took {slowest} ms", flush=True)


def upgrade_all(commit: str, kinds: list[str]) -> None:
    old = Build.of_commit(commit)
    new = Build.of_working_tree()
    for number, kind in enumerate(kinds, 1):
        print(f"[{number}/{len(kinds)}] {kind}", flush=True)
        with tempfile.TemporaryDirectory() as directory, Processes(directory) as processes:
            size = MACHINES if kind.endswith("cluster") else 3
            Upgrade(old, new, Deployment(kind, processes, Path(directory), size)).run()


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("kinds", nargs="*", choices=KINDS, help="what to upgrade (default: all)")
    parser.add_argument(
        "--from", dest="commit", default="00c3e06d", help="the old commit (default: %(default)s)"
    )
    args = parser.parse_args()
    try:
        upgrade_all(args.commit, args.kinds or KINDS)
    except CheckError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Adds the archive of a commit to tests/releases: the data directories and backups that it writes.

Each deployment of the program in `subject` runs as three real processes. The archive also has that
program's source, and the values that each directory and backup holds. tests/releases/README.md
describes its layout. An archive that exists is never replaced.

example:
  tests/upgrade/record.py HEAD
"""

import argparse
import json
import shutil
import sys
import tarfile
import tempfile
from pathlib import Path

from harness import (
    GROUPS,
    RELEASES,
    ROOT,
    SUBJECT,
    Build,
    CheckError,
    Deployment,
    Processes,
    Word,
    pin,
    require,
    run,
    short_hash,
)

SHARDS = 2
# What a commit may lack, with the text in its files that shows that it has the feature.
FEATURES = {
    "search": ("jraft-core/db/src/sqlite", "fts5vocab"),
    "seeds": ("jraft-core/src/service/builder.rs", "pub fn seeds"),
    "without-quorum": ("jraft-core/admin/src", "without_quorum"),
}
CREATE_INDEXES = """
    CREATE VIRTUAL TABLE search USING fts5(note);
    CREATE VIRTUAL TABLE areas USING rtree(id, low, high);"""
UPDATE_INDEXES = """
    INSERT INTO search SELECT note FROM items WHERE note NOT NULL ORDER BY key DESC LIMIT 2;
    INSERT INTO areas SELECT NULL, count(*), count(*) + 0.5 FROM items;
    ANALYZE;"""


def has_feature(commit: str, feature: str) -> bool:
    path, text = FEATURES[feature]
    return run("git", "-C", ROOT, "grep", text, commit, "--", path, must_succeed=False).stdout != ""


class Recorder:
    """Takes one deployment through its life, and saves a case after each step."""

    def __init__(self, build: Build, deployment: Deployment, output: Path) -> None:
        self.build = build
        self.deployment = deployment
        self.output = output
        self.rounds = 0
        self.known: dict[str, list[dict[str, object]]] = {}

    def record(self) -> None:
        deployment = self.deployment
        has_seeds = deployment.kind in ("app", "sqlite") and has_feature(self.build.name, "seeds")
        deployment.has_seeds = has_seeds
        deployment.create(self.build, SHARDS)
        self.record_without_snapshot()
        self.record_running()
        self.record_killed()
        self.record_stopped()
        self.record_restored()

    def record_without_snapshot(self) -> None:
        """Saves directories whose logs have everything, including the migrations."""
        deployment = self.deployment
        self.fill()
        deployment.kill(deployment.numbers)
        shutil.copytree(deployment.data, self.add_case("killed-without-snapshot") / "data")
        deployment.start(self.build, deployment.numbers)
        deployment.wait_until_healthy(self.build)

    def record_running(self) -> None:
        deployment = self.deployment
        if deployment.is_cluster:
            deployment.admin(self.build, "cluster", "replace-after", "10m")
        # A database saves only a checkpoint, for which the command exits with 1.
        for address in deployment.addresses:
            deployment.admin(self.build, "snapshot", address, must_succeed=False)
        if deployment.kind in ("app", "raw"):
            snapshot = next((deployment.data / "0").glob("snapshot/*/snapshot_*"))
            shutil.copytree(snapshot, self.add_case("copied-snapshot") / "backup" / deployment.kind)

        self.fill()
        self.back_up("backup", deployment.peers)
        if deployment.kind == "sqlite":
            self.convert()

    def record_killed(self) -> None:
        self.fill()
        self.deployment.kill(self.deployment.numbers)
        self.save_directories("killed")

    def record_stopped(self) -> None:
        deployment = self.deployment
        deployment.start(self.build, deployment.numbers)
        deployment.wait_until_healthy(self.build)
        self.fill()
        if has_feature(self.build.name, "without-quorum"):
            deployment.wait_until_healthy(self.build)
            deployment.kill([1, 2])
            self.back_up("backup-without-quorum", deployment.peers, "--without-quorum")
            deployment.start(self.build, [1, 2])
            deployment.wait_until_healthy(self.build)
        deployment.stop(deployment.numbers)
        self.save_directories("stopped")

    def record_restored(self) -> None:
        """Saves directories whose snapshots are a backup with the end of a log."""
        deployment = self.deployment
        shutil.rmtree(deployment.data)
        backup = self.output / "backup-of-killed/backup"
        if deployment.is_cluster:
            deployment.start(self.build, deployment.numbers)
            deployment.wait_until_listening()
            deployment.admin(self.build, "cluster", "restore", backup)
        else:
            deployment.has_seeds = False
            deployment.start(self.build, deployment.numbers, "--recover-from", backup)
        deployment.wait_until_healthy(self.build)
        self.fill()
        deployment.kill(deployment.numbers)
        shutil.copytree(deployment.data, self.add_case("restored") / "data")

    def fill(self) -> None:
        arguments: list[Word] = ["fill", self.rounds]
        if has_feature(self.build.name, "search"):
            arguments += ["--sql", CREATE_INDEXES * (self.rounds == 0) + UPDATE_INDEXES]
        self.known = json.loads(run(*self.deployment.command(self.build, *arguments)).stdout)
        self.rounds += 1

    def add_case(self, name: str, **changes: object) -> Path:
        """Creates the directory of a case, with the data that the deployment has now."""
        case = self.output / name
        case.mkdir(parents=True)
        description = {
            "peers": self.deployment.peers,
            "has_seeds": self.deployment.has_seeds,
            "known": self.known | changes,
        }
        text = json.dumps(description, indent=1, ensure_ascii=False)
        (case / "case.json").write_text(text + "\n", encoding="utf-8")
        return case

    def save_directories(self, name: str) -> None:
        deployment = self.deployment
        shutil.copytree(deployment.data, self.add_case(name) / "data")
        sources = [f"--from={deployment.data / str(number)}" for number in deployment.numbers]
        self.back_up(f"backup-of-{name}", None, *sources)

    def back_up(self, name: str, peers: str | None, *arguments: Word) -> None:
        backup = self.add_case(name) / "backup"
        admin: list[Word] = [self.build.admin, peers] if peers else [self.build.admin]
        if self.deployment.is_cluster:
            run(*admin, "backup", backup, *arguments)
        for group in self.deployment.groups:
            run(*admin, "backup", backup / group, "--group", group, *arguments)

    def convert(self) -> None:
        # An SQLite file has no request IDs.
        parts = [part | {"request": None} for part in self.known["parts"]]
        backup = self.add_case("converted-file", parts=parts) / "backup"
        backup.mkdir()
        source = self.output / "backup/backup/sqlite"
        run(*self.deployment.command(self.build, "convert", source, backup / "sqlite"))


def omit_ballast(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Leaves out the 32 MiB of zeros that a member with a database reserves, and creates again."""
    return None if Path(member.name).name == "BALLAST" else member


def record(commit: str, subject: Path) -> None:
    archive = RELEASES / f"{short_hash(commit)}.tar.xz"
    require(not archive.exists(), f"{archive} exists, and must never be replaced")
    build = Build.of_commit(commit, subject)
    with tempfile.TemporaryDirectory() as temporary:
        contents = Path(temporary, "contents")
        shutil.copytree(subject, contents / "source")
        for number, kind in enumerate(GROUPS, 1):
            print(f"[{number}/{len(GROUPS)}] {kind}", flush=True)
            with Processes(temporary, f"{kind}-") as processes:
                deployment = Deployment(kind, processes, Path(temporary, kind))
                Recorder(build, deployment, contents / kind).record()
        with tarfile.open(archive, "x:xz") as tar:
            for path in sorted(contents.iterdir()):
                tar.add(path, path.name, filter=omit_ballast)

    pin(archive)
    print(f"added {archive} ({archive.stat().st_size // 1024} KiB)")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("commit", help="the commit whose programs write the data")
    parser.add_argument(
        "--subject", type=Path, default=SUBJECT, help="a copy of `subject` for that commit's API"
    )
    args = parser.parse_args()
    try:
        record(args.commit, args.subject)
    except CheckError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()

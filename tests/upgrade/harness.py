"""Builds the program in `subject` with a commit, and runs its processes on loopback."""

import hashlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests/support"))

from processes import Processes as Processes  # noqa: E402

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
RELEASES = ROOT / "tests/releases"
SUBJECT = ROOT / "tests/upgrade/subject"
TIMEOUT_SECONDS = 90
POLL_SECONDS = 0.05

# The groups of each deployment, as in subject/deployment.rs. A cluster has none of its own.
GROUPS = {
    "app": ["app"],
    "raw": ["raw"],
    "rows": ["rows"],
    "sqlite": ["sqlite"],
    "many": ["app", "raw", "rows", "rows2", "sqlite"],
    "app-cluster": [],
    "rows-cluster": [],
    "sqlite-cluster": [],
}

type Word = str | int | Path
type Result = subprocess.CompletedProcess[str]


class CheckError(Exception):
    """A command or a check has failed."""


def require(condition: object, message: str) -> None:
    if not condition:
        raise CheckError(message)


def run(*command: Word, must_succeed: bool = True) -> Result:
    words = [str(word) for word in command]
    # A backtrace would hide the error message.
    environment = os.environ | {"RUST_BACKTRACE": "0"}
    result = subprocess.run(
        words, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False, env=environment
    )
    output = result.stdout + result.stderr
    require(result.returncode == 0 or not must_succeed, f"`{' '.join(words)}` failed:\n{output}")
    return result


def wait_until(description: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        require(time.monotonic() < deadline, f"timed out waiting until {description}")
        time.sleep(POLL_SECONDS)


def short_hash(commit: str) -> str:
    return run("git", "-C", ROOT, "rev-parse", "--short=8", f"{commit}^{{commit}}").stdout.strip()


def pin(path: Path) -> None:
    """Records the hash of a new file in tests/releases."""
    digest = hashlib.sha256(path.read_bytes()).hexdigest()
    with (RELEASES / "SHA256SUMS").open("a") as sums:
        print(f"{digest}  {path.relative_to(RELEASES).as_posix()}", file=sums)


@dataclass(frozen=True)
class Build:
    """The two programs of one commit."""

    name: str
    subject: Path
    admin: Path

    @classmethod
    def of_commit(cls, commit: str, subject: Path = SUBJECT) -> Build:
        """Builds `subject` as an example of the commit, with its locked dependencies."""
        name = short_hash(commit)
        source = TARGET / "upgrade" / name / "source"
        shutil.rmtree(source, ignore_errors=True)
        source.mkdir(parents=True)
        tar = source.with_suffix(".tar")
        run("git", "-C", ROOT, "archive", "--output", tar, name)
        shutil.unpack_archive(tar, source)
        tar.unlink()
        shutil.copytree(subject, source / "jraft-example/examples/old_subject")
        # Cargo would confuse the crates of two commits in one target directory.
        return cls._compile(name, source, source.with_name("target"), "old_subject")

    @classmethod
    def of_working_tree(cls) -> Build:
        return cls._compile("the working tree", ROOT, TARGET, "subject")

    @classmethod
    def _compile(cls, name: str, source: Path, target: Path, example: str) -> Build:
        print(f"building {name}", flush=True)
        packages = ["-p", "jraft-example", "-p", "jraft-admin", "--features=jraft-example/sqlite"]
        programs = ["--example", example, "--bin", "jraft-admin"]
        command = ["cargo", "build", "--locked", "--target-dir", str(target), *packages, *programs]
        status = subprocess.run(command, cwd=source, check=False).returncode
        require(status == 0, f"cannot build {name}")
        return cls(name, target / "debug/examples" / example, target / "debug/jraft-admin")


def free_addresses(count: int) -> list[str]:
    """Returns addresses below the ephemeral ports, which a connection could take in a restart."""
    addresses: list[str] = []
    with ExitStack() as sockets:
        for port in range(20_000 + os.getpid() % 1000 * 10, 32_000):
            try:
                sockets.enter_context(socket.create_server(("127.0.0.1", port)))
            except OSError:
                continue
            addresses.append(f"127.0.0.1:{port}")
            if len(addresses) == count:
                return addresses
    raise CheckError("there are no free ports")


def is_listening(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as connection:
        return connection.connect_ex((host, int(port))) == 0


class Deployment:
    """The processes of a group, of many groups or of a cluster. They are numbered from 0."""

    def __init__(self, kind: str, processes: Processes, data: Path, size: int = 3) -> None:
        self.kind = kind
        self.groups = GROUPS[kind]
        self.is_cluster = not self.groups
        self.processes = processes
        self.data = data
        self.addresses = free_addresses(size)
        self.peers = ",".join(self.addresses)
        self.numbers = range(size)
        self.has_seeds = False

    def command(self, build: Build, *arguments: Word) -> list[Word]:
        return [build.subject, self.kind, self.peers, *arguments]

    def admin(self, build: Build, *arguments: Word, must_succeed: bool = True) -> Result:
        return run(build.admin, self.peers, *arguments, must_succeed=must_succeed)

    def create(self, build: Build, shards: int) -> None:
        self.start(build, self.numbers)
        self.wait_until_listening()
        if self.is_cluster:
            self.admin(
                build, "cluster", "init", "--shards", shards, "--machines", len(self.numbers)
            )
        elif self.has_seeds:
            self.admin(build, "init")
        self.wait_until_healthy(build)

    def start(self, build: Build, numbers: Iterable[int], *arguments: Word) -> None:
        for number in numbers:
            member: list[Word] = ["--me", self.addresses[number], "--data", self.data / str(number)]
            member += ["--seeds"] * self.has_seeds
            self.processes.start(number, self.command(build, "run", *member, *arguments))

    def stop(self, numbers: Iterable[int]) -> None:
        """Shuts the processes down gracefully, one after the other."""
        for number in numbers:
            process = self.processes[number]
            self.processes.stop(number, how=signal.SIGTERM)
            require(process.returncode == 0, f"process {number} exited with {process.returncode}")

    def kill(self, numbers: Iterable[int]) -> None:
        self.processes.stop(*numbers, how=signal.SIGKILL)

    def wait_until_listening(self) -> None:
        wait_until("all processes listen", lambda: all(map(is_listening, self.addresses)))

    def wait_until_healthy(self, build: Build) -> None:
        self.admin(build, "status", "--wait", 60)

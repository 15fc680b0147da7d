"""A group of the program `checked-rows`, and clients that check each value that it returns."""

import contextlib
import itertools
import json
import pathlib
import random
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Any

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "support"))
from processes import Processes

STORES = ["sqlite", "rows"]
COUNTER_DIGITS = 10
VALUE_BYTES = 894
ROWS_PER_INSERT = 20
# An object with one of the keys `value`, `rejected`, `unknown` and `wrong`.
type Outcome = dict[str, str]
type Call = Callable[[list[Any]], list[Outcome]]


def check(condition: object, description: str) -> None:
    if not condition:
        sys.exit(f"FAIL: {description}")


def becomes_true(condition: Callable[[], object], seconds: float, interval: float = 0.02) -> bool:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(interval)
    return True


def value_of(row: int, counter: int) -> str:
    return f"{counter:0{COUNTER_DIGITS}}" + f"row{row:09} " * 68


def free_address() -> str:
    """The port is below the range of outgoing connections, so it stays free during a restart."""
    while True:
        address = ("127.0.0.1", random.randrange(10_000, 32_000))
        with contextlib.suppress(OSError), socket.create_server(address):
            return "{}:{}".format(*address)


class Group:
    """Members that are named by numbers."""

    def __init__(
        self, programs: pathlib.Path, store: str, root: pathlib.Path, processes: Any, size: int
    ) -> None:
        self.programs = programs
        self.store = store
        self.root = root
        self.processes = processes
        self.members = list(range(size))
        self.addresses = [free_address() for _ in self.members]
        self.peers = ",".join(self.addresses)
        self.options: list[str] = []
        self.timeout_seconds = 90

    def data_dir(self, member: int) -> pathlib.Path:
        return self.root / f"data{member}"

    def files(self, member: int) -> list[pathlib.Path]:
        """Returns the database files and WALs."""
        paths = sorted((self.data_dir(member) / "database").rglob("*"))
        return [path for path in paths if path.suffix in (".sqlite", ".sqlite-wal", ".redb")]

    def start(self, member: int, *options: str, wrapper: Sequence[object] = ()) -> None:
        place = [self.data_dir(member), self.addresses[member], self.peers]
        program = [self.programs / "checked-rows", self.store]
        self.processes.start(member, [*wrapper, *program, *place, *self.options, *options])

    def start_all(self) -> None:
        for member in self.members:
            self.start(member)

    def admin(self, *words: object) -> subprocess.CompletedProcess[str]:
        command = [self.programs / "jraft-admin", self.peers, "--group=counters", *words]
        return subprocess.run(list(map(str, command)), capture_output=True, text=True)

    def run_admin(self, *words: object) -> str:
        result = self.admin(*words)
        check(result.returncode == 0, f"{words}: {result.stdout}{result.stderr}")
        return result.stdout

    def check_running(self) -> None:
        for member in self.members:
            status = self.processes[member].poll()
            check(status is None, f"member {member} has exited with status {status}")

    def wait_for_success(self, *words: object) -> None:
        def succeeds() -> bool:
            self.check_running()
            return self.admin(*words).returncode == 0

        if not becomes_true(succeeds, self.timeout_seconds, interval=0.2):
            self.run_admin(*words)

    def wait_until_healthy(self) -> None:
        self.wait_for_success("status")

    def leader(self) -> int:
        def ask() -> str:
            return self.admin("leader").stdout.strip()

        deadline = time.monotonic() + self.timeout_seconds
        while (address := ask()) not in self.addresses:
            check(time.monotonic() < deadline, "there is no leader")
            time.sleep(0.1)
        return self.addresses.index(address)

    def count_in_log(self, member: int, pattern: str) -> int:
        return len(re.findall(pattern, self.processes.log(member)))

    @contextlib.contextmanager
    def client(self, member: int | None, timeout_seconds: int = 60) -> Iterator[Call]:
        """Yields a function that sends concurrent calls to one member, or with `None` to any."""
        program = str(self.programs / "checked-rows")
        addresses = self.peers if member is None else self.addresses[member]
        command = [program, "call", addresses, str(timeout_seconds)]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:

            def call(calls: list[Any]) -> list[Outcome]:
                assert process.stdin and process.stdout
                print(json.dumps(calls), file=process.stdin, flush=True)
                return list(json.loads(process.stdout.readline()))

            yield call

    def insert(self, rows: int) -> None:
        starts = range(0, rows, ROWS_PER_INSERT)
        calls = [{"insert": {"start": at, "end": min(at + ROWS_PER_INSERT, rows)}} for at in starts]
        with self.client(self.leader()) as call:
            for batch in itertools.batched(calls, 500, strict=False):
                failures = [outcome for outcome in call(list(batch)) if "value" not in outcome]
                self.check_running()
                check(not failures, f"insertions have failed: {failures[:1]}")


@contextlib.contextmanager
def new_group(
    programs: pathlib.Path, store: str, size: int, logs: pathlib.Path | None = None
) -> Iterator[Group]:
    """Yields a group that is not started yet, and finally deletes it."""
    with tempfile.TemporaryDirectory(prefix="jraft-pages-") as name:
        root = pathlib.Path(name)
        with Processes(logs or root, f"{root.name}-{store}-") as processes:
            yield Group(programs, store, root, processes, size)


class Model:
    """The counters that each row can have. Only one thread at a time may increment a row."""

    def __init__(self, rows: int) -> None:
        self.rows = range(rows)
        self.acknowledged = [0] * rows
        # Also counts the increments that are pending, or whose outcome is unknown.
        self.attempted = [0] * rows
        self.outcomes: Counter[str] = Counter()

    def increment(self, call: Call, rows: list[int]) -> set[int]:
        """Increments distinct rows, and returns those for which that has failed."""
        for row in rows:
            self.attempted[row] += 1
        outcomes = dict(zip(rows, call([{"increment": row} for row in rows]), strict=True))
        for row, outcome in outcomes.items():
            if self.has_value("write", outcome):
                self.check_value(row, outcome["value"], self.acknowledged[row] + 1)
                self.acknowledged[row] = int(outcome["value"][:COUNTER_DIGITS])
            elif "rejected" in outcome:
                self.attempted[row] -= 1
        return {row for row, outcome in outcomes.items() if "value" not in outcome}

    def read(self, call: Call, spans: list[range], minimums: list[int] | None = None) -> set[range]:
        """Reads each span in one query, and returns those for which that has failed.

        Without `minimums`, the reads must be linearizable.
        """
        minimums = minimums or list(self.acknowledged)
        outcomes = call([{"get": {"start": span.start, "end": span.stop}} for span in spans])
        failures = set()
        for span, outcome in zip(spans, outcomes, strict=True):
            if not self.has_value("read", outcome):
                failures.add(span)
                continue
            for position, row in enumerate(span):
                value = outcome["value"][position * VALUE_BYTES : (position + 1) * VALUE_BYTES]
                self.check_value(row, value, minimums[row])
        return failures

    def has_value(self, kind: str, outcome: Outcome) -> bool:
        """Counts the outcome of a call."""
        (name,) = outcome
        check(name != "wrong", f"the application has got a wrong row: {outcome}")
        self.outcomes[f"{kind}s {'ok' if name == 'value' else name}"] += 1
        return name == "value"

    def check_value(self, row: int, value: str, minimum: int) -> None:
        counters = range(minimum, self.attempted[row] + 1)
        is_right = any(value == value_of(row, counter) for counter in counters)
        check(is_right, f"row {row} must have a counter in {counters}, but is {value}")

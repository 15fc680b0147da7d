#!/usr/bin/env python3
"""Corrupts one file of one member while another member lags, and checks that nothing is lost.

Each run starts a group of three counter servers, and then:

1. Writes, stops one member, and writes more. Snapshots are taken at random points.
2. Stops the other two members, with SIGTERM or with SIGKILL 2 s after the last write.
3. Flips a bit in a file of one of those two, zeroes a block of it, truncates it, or deletes it.
4. Starts the corrupt member and the lagging one, and tries to write. Then starts the intact one.

A run passes if every response is correct, the voters are unchanged, all members end with every
acknowledged write, and the outcome is one of these:

  harmless  the member reported no corruption
  healed    the member reported the corruption, and recovered without an operator
  restarted the member found a corrupt entry while running, exited, and recovered after a restart
  reported  the member exited with an error that names the file and the cure, and the cure worked

Uses loopback only, and does not need root. Build the programs first:
cargo build --release -p jraft-example -p jraft-admin --bins
"""

import argparse
import collections
import concurrent.futures
import json
import pathlib
import queue
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "support"))
from processes import Processes

BLOCK_BYTES = 4096
RECOVERY_TIMEOUT_SECONDS = 60
# The exit status of `counter-client` if a write may or may not have been applied.
UNKNOWN_OUTCOME = 3
# The part of an error message that describes the cure, which `Group.apply_cure` follows.
CURE = "move its data directory away"
# The corresponding part for a corrupt entry in an older segment, which a start does not read.
RESTART_CURE = "restart it"
CORRUPTION_REPORT = re.compile("corrupt|lost (its )?data|data loss", re.IGNORECASE)


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    release = pathlib.Path(__file__).resolve().parents[2] / "target/release"
    parser.add_argument("--programs", type=pathlib.Path, default=release,
                        help="directory of the binaries (default: target/release)")
    parser.add_argument("--runs", type=int, default=200, help="number of runs (default: 200)")
    parser.add_argument("--seed", type=int, default=1,
                        help="seed of the first run; each further run adds 1 (default: 1)")
    parser.add_argument("--jobs", type=int, default=8, help="concurrent runs (default: 8)")
    parser.add_argument("--first-port", type=int, default=19400,
                        help="first port; each job uses three (default: 19400)")
    return parser.parse_args()


class Failure(Exception):
    """A run violated one of the checks."""


class Group:
    """Three counter servers, and the values that their counter may have."""

    def __init__(self, programs, directory, first_port, options):
        self.programs, self.directory, self.options = programs, directory, options
        self.addresses = [f"127.0.0.1:{first_port + member}" for member in range(3)]
        self.peers = ",".join(self.addresses)
        self.servers = Processes(directory, log_prefix="member")
        # Writes with an unknown outcome make the two bounds differ.
        self.min_value = self.max_value = 0

    def data_dir(self, member):
        return self.directory / f"member{member}"

    def start(self, member):
        settings = [word for option in self.options for word in ["--set", option]]
        command = [self.programs / "counter-server", self.data_dir(member), "counter",
                   self.addresses[member], self.peers, "--exit-on-eof", *settings]
        # The checks search the log for errors, so it must not include the list of options.
        self.servers.start(member, command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)

    def has_exited(self, member):
        return self.servers[member].poll() is not None

    def apply_cure(self, member, moves_data_dir):
        self.servers.stop(member)
        if moves_data_dir:
            self.data_dir(member).rename(self.directory / "old")
        self.start(member)

    def run_program(self, program, *arguments):
        group = ["--group", "counter"] if program == "jraft-admin" else ["counter"]
        return subprocess.run([self.programs / program, *group, self.peers, *arguments],
                              stdin=subprocess.DEVNULL, capture_output=True, text=True)

    def check_value(self, result, description):
        value = int(result.stdout)
        if not self.min_value <= value <= self.max_value:
            raise Failure(f"{description} returned {value}, "
                          f"expected {self.min_value} to {self.max_value}")

    def try_increment(self, timeout_ms):
        """Returns whether the write was acknowledged."""
        result = self.run_program("counter-client", "--timeout-ms", str(timeout_ms), "add", "1")
        if result.returncode in (0, UNKNOWN_OUTCOME):
            self.max_value += 1
        if result.returncode == 0:
            self.min_value += 1
            self.check_value(result, "a write")
        return result.returncode == 0

    def increment(self, count):
        for _ in range(count):
            if not self.try_increment(timeout_ms=30_000):
                raise Failure("a write failed although a quorum is intact")

    def read_from(self, member):
        result = self.run_program("counter-client", "--to", self.addresses[member], "get")
        if result.returncode != 0:
            raise Failure(f"member {member} serves no reads: {result.stderr}")
        self.check_value(result, f"a read from member {member}")

    def snapshot(self, member):
        self.run_program("jraft-admin", "snapshot", self.addresses[member])

    def voters(self):
        return json.loads(self.run_program("jraft-admin", "peers", "--json").stdout)["peers"]


def corrupt(data_dir, rng):
    """Corrupts a random file. Returns its path and the kind of corruption."""
    files = sorted(path for path in data_dir.rglob("*") if path.is_file())
    # Corruption in the newest segment is the hardest to detect, so favor that file.
    newest_segment = max(path for path in files if path.suffix == ".wal")
    path = newest_segment if rng.random() < 0.25 else rng.choice(files)
    content = bytearray(path.read_bytes())
    # Aim at nonzero bytes, because most of a segment is unused.
    used_offsets = [offset for offset, byte in enumerate(content) if byte]
    kind = rng.choice(["flip", "zero", "truncate", "delete"]) if used_offsets else "delete"
    if kind == "delete":
        path.unlink()
        return path, kind
    offset = rng.choice(used_offsets)
    if kind == "flip":
        content[offset] ^= 1 << rng.randrange(8)
    elif kind == "zero":
        start = offset - offset % BLOCK_BYTES
        content[start:start + BLOCK_BYTES] = bytes(min(BLOCK_BYTES, len(content) - start))
    else:
        del content[offset:]
    path.write_bytes(content)
    return path, kind


def write_and_stop(group, rng, victim, lagging, intact):
    for member in range(3):
        group.start(member)
    group.increment(rng.randint(3, 30))
    for member in range(3):
        group.read_from(member)
        if rng.random() < 0.4:
            group.snapshot(member)
    group.servers.stop(lagging, how=rng.choice([signal.SIGTERM, signal.SIGKILL]))
    group.increment(rng.randint(1, 30))
    for member in (victim, intact):
        if rng.random() < 0.4:
            group.snapshot(member)
    group.increment(rng.randint(0, 10))
    stop_signal = rng.choice([signal.SIGTERM, signal.SIGKILL])
    if stop_signal == signal.SIGKILL:
        time.sleep(2)
    group.servers.stop(victim, intact, how=stop_signal)


def cure_if_exited(group, victim, path):
    """If the member has exited, checks its error, applies the cure, and returns the outcome."""
    if not group.has_exited(victim):
        return None
    error = group.servers.log(victim)
    has_cure = CURE in error or RESTART_CURE in error
    if not has_cure or not (path.name in error or f"{path.parent}" in error):
        raise Failure(f"the member exited without naming the file and the cure: {error[-500:]}")
    group.apply_cure(victim, moves_data_dir=CURE in error)
    return "reported" if CURE in error else "restarted"


def restart_and_recover(group, path, victim, lagging, intact):
    """Returns the outcome."""
    group.servers.log_file(victim).rename(group.directory / "before.log")
    group.start(victim)
    group.start(lagging)
    # These two may elect a leader only if the corrupt member still has every acknowledged write.
    group.try_increment(timeout_ms=2500)
    cured_outcome = cure_if_exited(group, victim, path)
    group.start(intact)
    deadline = time.monotonic() + RECOVERY_TIMEOUT_SECONDS
    while (status := group.run_program("jraft-admin", "status")).returncode != 0:
        if time.monotonic() > deadline:
            raise Failure(f"the group did not recover:\n{status.stdout}")
        cured_outcome = cured_outcome or cure_if_exited(group, victim, path)
        time.sleep(0.2)
    for member in range(3):
        group.read_from(member)
    if sorted(voters := group.voters()) != sorted(group.addresses):
        raise Failure(f"the voters changed to {voters}")
    # A healthy group tolerates a failure, so the repaired member must count towards the quorum.
    group.servers.stop(intact)
    group.increment(1)
    if cured_outcome:
        return cured_outcome
    log = group.servers.log(victim).replace(str(group.directory), "")
    return "healed" if CORRUPTION_REPORT.search(log) else "harmless"


def run(programs, seed, free_ports):
    """Performs one run. Returns its outcome and a description."""
    rng = random.Random(seed)
    options = ["election_timeout_ms=500", "max_election_delay_ms=300",
               f"wal_segment_bytes={rng.choice([8192, 16384, 262144])}",
               f"log_retention_bytes={rng.choice([0, 1 << 20])}"]
    directory = pathlib.Path(tempfile.mkdtemp(prefix=f"jraft-corruption-{seed}-"))
    first_port = free_ports.get()
    group = Group(programs, directory, first_port, options)
    roles = rng.sample(range(3), 3)
    victim, description = roles[0], "no corruption yet"
    try:
        write_and_stop(group, rng, *roles)
        path, kind = corrupt(group.data_dir(victim), rng)
        description = f"{kind} {path.relative_to(directory)}"
        outcome = restart_and_recover(group, path, *roles)
    except Failure as failure:
        return "FAILED", f"{description}: {failure}; data and logs are in {directory}"
    finally:
        group.servers.stop(*group.servers)
        free_ports.put(first_port)
    shutil.rmtree(directory)
    return outcome, description


def main():
    args = parse_arguments()
    for program in ["counter-server", "counter-client", "jraft-admin"]:
        if not (args.programs / program).exists():
            sys.exit(f"{args.programs / program} does not exist; --help shows how to build it")
    free_ports = queue.Queue()
    for job in range(args.jobs):
        free_ports.put(args.first_port + 3 * job)
    seeds = range(args.seed, args.seed + args.runs)
    counts = collections.Counter(harmless=0, healed=0, restarted=0, reported=0, FAILED=0)
    with concurrent.futures.ThreadPoolExecutor(args.jobs) as pool:
        results = pool.map(lambda seed: run(args.programs.resolve(), seed, free_ports), seeds)
        for seed, (outcome, description) in zip(seeds, results):
            counts[outcome] += 1
            print(f"[{counts.total()}/{args.runs}] seed {seed}: {outcome}: {description}", flush=True)
    print(", ".join(f"{count} {outcome}" for outcome, count in counts.items()))
    return 1 if counts["FAILED"] else 0


if __name__ == "__main__":
    sys.exit(main())

#!/usr/bin/env python3
"""Moves the data directory of a counter between Linux and Windows, which runs under Wine.

For each kind of state, one system creates the directory, and the two then take turns with it. Each
checks the total, adds to it before and after a snapshot, and is killed. The next one must
therefore load the snapshot or the database, and replay the log. The clients run on the other system.

`.ci/run wine` builds the programs and runs this script.
"""

import argparse
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parent / "support"))
from processes import Processes

STATES = {"memory": [], "rows": ["--on-disk"], "sqlite": ["--on-disk=sqlite"]}
OTHER_SYSTEM = {"linux": "windows", "windows": "linux"}
TURNS = 3
TIMEOUT_SECONDS = 120


class Counter:
    def __init__(self, args, processes, directory):
        self.args = args
        self.processes = processes
        self.directory = directory
        self.address = f"127.0.0.1:{args.port}"

    def program(self, system, name):
        if system == "linux":
            return [self.args.linux / name]
        return ["wine", self.args.windows / f"{name}.exe"]

    def run(self, system, name, *arguments):
        """Returns the output of a program, which must succeed."""
        command = self.program(system, name)
        if system == "windows":
            # Without cmd, Wine sometimes exits with 0 although the program has failed.
            command[1:1] = ["cmd", "/c"]
        return subprocess.check_output([*command, *arguments])

    def start(self, system, data, options):
        # A relative path is valid on both systems.
        command = [*self.program(system, "counter-server"), data, "counter", self.address, self.address]
        server = self.processes.start(data, command + options, cwd=self.directory)
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while f"ready {self.address}" not in self.processes.log(data):
            if server.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"FAILED: the server did not start on {data}")
            time.sleep(0.05)

    def call(self, system, *arguments):
        timeout = ["--timeout-ms", str(TIMEOUT_SECONDS * 1000)]
        return int(self.run(system, "counter-client", "counter", self.address, *arguments, *timeout))

    def save_snapshot(self, state):
        try:
            self.run("windows", "jraft-admin", self.address, "snapshot", self.address)
        except subprocess.CalledProcessError as error:
            # The command fails for a database, so that nobody takes its checkpoint for a backup.
            if state == "memory" or b"saved only a checkpoint" not in error.output:
                sys.exit(f"FAILED: {error.output.decode()}")


def check_moves(counter, state, origin):
    system = origin
    total = 0
    previous_data = None
    for turn in range(TURNS):
        data = f"{state}-from-{origin}-{turn}"
        if previous_data:
            shutil.move(counter.directory / previous_data, counter.directory / data)
        counter.start(system, data, STATES[state])

        client = OTHER_SYSTEM[system]
        found = counter.call(client, "get")
        if found != total:
            sys.exit(f"FAILED: {system} reads {found} from {data}, expected {total}")
        counter.call(client, "add", "100")
        counter.save_snapshot(state)
        counter.call(client, "add", "1")
        total += 101

        counter.processes.stop(data)
        print(f"{state}, created on {origin}: {system} has read {found}", flush=True)
        system = client
        previous_data = data
    shutil.rmtree(counter.directory / previous_data)


def main():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    for system in OTHER_SYSTEM:
        parser.add_argument(
            f"--{system}",
            type=lambda path: Path(path).resolve(),
            required=True,
            help="the directory of its programs",
        )
    parser.add_argument("--port", type=int, default=18091, help="default: %(default)s")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, Processes(name) as processes:
        counter = Counter(args, processes, Path(name))
        for state in STATES:
            for origin in OTHER_SYSTEM:
                check_moves(counter, state, origin)


if __name__ == "__main__":
    main()

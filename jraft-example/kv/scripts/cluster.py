#!/usr/bin/env python3
"""Runs a command against a temporary jraft-kv cluster of three processes.

The command finds the client ports in $KV_PORTS and the process IDs in $KV_PIDS, both separated by
spaces, and the password in $KV_PASSWORD. The other scripts in this directory use this file as a
program or as a module.
"""

import argparse
import contextlib
import functools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
sys.dont_write_bytecode = True
sys.path.append(str(ROOT / "tests/support"))
from processes import Processes

TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
WORK = TARGET / "kv-scripts"
INHERITED_STREAMS = {"stdin": None, "stdout": None, "stderr": None}
ENVIRONMENT = """environment:
  JRAFT_KV_BIN     the jraft-kv program, beside which jraft-admin must be (default: build both)
  JRAFT_KV_SHARDS  the number of shards (default: 1)
  JRAFT_KV_DATA    where to create the temporary data directories (default: target/kv-scripts)
  JRAFT_KV_PORT    use the first free ports from this one up (default: 15000)"""


class Failure(Exception):
    """An error that ends a script with a message instead of a traceback."""


def argument_parser(description):
    formatter = argparse.RawDescriptionHelpFormatter
    return argparse.ArgumentParser(
        description=description, epilog=ENVIRONMENT, formatter_class=formatter
    )


def run_main(main):
    """Calls `main`, and converts signals to exceptions so that its cleanup runs."""
    for number in [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]:
        signal.signal(number, exit_on_signal)
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(f"error: {failure}")


def exit_on_signal(number, _frame):
    # A second signal must not interrupt the cleanup.
    for other in [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]:
        signal.signal(other, signal.SIG_IGN)
    sys.exit(128 + number)


def log(message):
    print(message, file=sys.stderr, flush=True)


def need(program, install):
    if not shutil.which(program):
        raise Failure(f"{program} is not installed; {install}")


def check_call(command, **options):
    if subprocess.run(command, **options).returncode != 0:
        raise Failure(f"`{' '.join(map(str, command))}` failed")


@functools.cache
def binary(profile="release"):
    """Returns the path of jraft-kv, which it builds unless JRAFT_KV_BIN is set."""
    if program := os.environ.get("JRAFT_KV_BIN"):
        if not shutil.which(program):
            raise Failure(f"JRAFT_KV_BIN is not an executable file: {program}")
        return Path(shutil.which(program))
    need("cargo", "see https://rustup.rs")
    check_call(f"cargo build --locked --profile {profile} -p jraft-kv -p jraft-admin".split(), cwd=ROOT)
    return TARGET / profile / "jraft-kv"


def data_root():
    # Not the system's temporary directory, which may be in memory.
    path = Path(os.environ.get("JRAFT_KV_DATA", WORK)).resolve()
    path.mkdir(parents=True, exist_ok=True)
    return path


def free_ports(count):
    ports = []
    for port in range(int(os.environ.get("JRAFT_KV_PORT", 15000)), 65536):
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            ports.append(port)
        if len(ports) == count:
            return ports
    raise Failure("not enough free ports")


def addresses(ports):
    return ",".join(f"127.0.0.1:{port}" for port in ports)


class ErrorReply(Exception):
    """An error reply of the server."""


class Connection(contextlib.AbstractContextManager):
    """A RESP2 client for commands that do not return arrays."""

    def __init__(self, port, timeout=60):
        self.socket = socket.create_connection(("127.0.0.1", port), timeout)
        self.reader = self.socket.makefile("rb")

    def __exit__(self, *_):
        self.reader.close()
        self.socket.close()

    def call(self, *command):
        return self.pipeline([command])[0]

    def pipeline(self, commands):
        parts = []
        for command in commands:
            parts.append(b"*%d\r\n" % len(command))
            for argument in command:
                argument = argument.encode() if isinstance(argument, str) else argument
                parts.append(b"$%d\r\n%b\r\n" % (len(argument), argument))
        self.socket.sendall(b"".join(parts))
        return [self.read_reply() for _ in commands]

    def read_reply(self):
        line = self.reader.readline()
        if not line.endswith(b"\r\n"):
            raise ConnectionError("connection closed")
        kind, text = line[:1], line[1:-2]
        if kind == b"-":
            raise ErrorReply(text.decode())
        if kind != b"$":
            return int(text) if kind == b":" else text
        if text == b"-1":
            return None
        value = self.reader.read(int(text) + 2)
        if len(value) < int(text) + 2:
            raise ConnectionError("connection closed")
        return value[:-2]


class Servers(contextlib.AbstractContextManager):
    """Three server processes and their temporary directory, which exist within a `with` block.

    A subclass defines `command(index)` and `is_ready()`. `ports` are for clients, and `peer_ports`
    for the other servers.
    """

    def __enter__(self):
        ports = free_ports(6)
        self.ports, self.peer_ports = ports[:3], ports[3:]
        self.directory = Path(tempfile.mkdtemp(prefix="data-", dir=data_root()))
        self.processes = Processes(self.directory)
        try:
            for index in range(3):
                (self.directory / str(index)).mkdir(mode=0o700)
                self.start(index)
            self.create()
            self.wait_until("the servers are ready", self.is_ready)
        except BaseException:
            self.__exit__(*sys.exc_info())
            raise
        return self

    def __exit__(self, *error):
        self.processes.__exit__(*error)
        shutil.rmtree(self.directory)

    def create(self):
        """Runs once, after the first start of the servers."""

    def start(self, index, **options):
        self.processes.start(index, self.command(index), **options)

    def kill(self, *indexes):
        self.processes.stop(*indexes)

    def check_running(self):
        for index, process in self.processes.items():
            if process.poll() is not None:
                raise Failure(f"server {index} exited with status {process.returncode}")

    def wait_until(self, description, condition, timeout=120):
        """Polls `condition`, which may also fail with a network error or an error reply."""
        deadline = time.monotonic() + timeout
        while time.monotonic() < deadline:
            self.check_running()
            with contextlib.suppress(OSError, ErrorReply):
                if condition():
                    return
            time.sleep(0.1)
        raise Failure(f"timed out after {timeout} s waiting until {description}")


class Cluster(Servers):
    """A jraft-kv cluster, which is ready when all of its replicas are."""

    def __init__(self, serve_arguments=(), password=None, shards=None, program=None):
        self.program = program or binary()
        self.serve_arguments, self.password = serve_arguments, password
        self.shards = shards or int(os.environ.get("JRAFT_KV_SHARDS", 1))

    def command(self, index):
        command = [self.program, "serve", "--data", self.directory / str(index)]
        command += ["--listen", f"127.0.0.1:{self.ports[index]}"]
        command += ["--raft", f"127.0.0.1:{self.peer_ports[index]}"]
        command += ["--seeds", addresses(self.peer_ports), *self.serve_arguments]
        if self.password:
            path = self.directory / f"{index}.password"
            path.write_text(self.password)
            command += ["--password-file", path]
        return command

    def admin(self, *arguments):
        """Returns the JSON of `jraft-admin`, or None if the command fails."""
        command = [self.program.with_name("jraft-admin"), addresses(self.peer_ports), "--json"]
        result = subprocess.run([*command, *arguments], capture_output=True)
        return json.loads(result.stdout) if result.returncode == 0 else None

    def create(self):
        if not self.admin("cluster", "init", "--shards", str(self.shards)):
            raise Failure("`cluster init` failed")

    def are_replicas_ready(self):
        return self.admin("status") is not None

    def are_leaders_spread(self):
        if not (status := self.admin("status")):
            return False
        # The balancer also counts the placement group.
        leaders = [
            machine["leaders"] + (machine["address"] == status["cluster"]["groups"][0]["leader"])
            for machine in status["cluster"]["machines"]
        ]
        return max(leaders) - min(leaders) <= 1

    def is_ready(self):
        for port in self.ports:
            with Connection(port) as connection:
                if self.password:
                    connection.call("AUTH", self.password)
                if b"cluster_state:ok" not in connection.call("CLUSTER", "INFO"):
                    return False
        return self.are_replicas_ready()


def run_with_cluster(command, password):
    with Cluster(password=password) as cluster, Processes(cluster.directory) as clients:
        os.environ["KV_PASSWORD"] = password
        os.environ["KV_PORTS"] = " ".join(map(str, cluster.ports))
        os.environ["KV_PIDS"] = " ".join(str(it.pid) for it in cluster.processes.values())
        # In its own process group, so that the cleanup reaches the processes that it starts.
        child = clients.start("command", command, start_new_session=True, **INHERITED_STREAMS)
        try:
            if child.wait() != 0:
                raise Failure(f"{command[0]} exited with status {child.returncode}")
        finally:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(child.pid, signal.SIGKILL)


def main():
    parser = argument_parser(__doc__)
    about = "require this password, unless it is empty; if repeated, run once with each"
    parser.add_argument("--password", action="append", help=about)
    parser.add_argument("command", nargs=argparse.PARSER, help="the command and its arguments")
    arguments = parser.parse_args()
    for password in arguments.password or [""]:
        run_with_cluster(arguments.command, password)


if __name__ == "__main__":
    run_main(main)

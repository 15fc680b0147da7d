#!/usr/bin/env python3
"""Floods every port of a three-member TLS group with unauthenticated connections.

Each connection is reopened 1 s after the server closes it. Under the flood, each round probes
/livez on all members, kills the leader, waits until a new client's write is acknowledged, and
restarts the killed member. Passes if every probe succeeds within 1 s and every leader is replaced
within 3 s.

Uses loopback only, and needs OpenSSL 3 but not root. Build the programs first:
cargo build --release -p jraft-example -p jraft-admin --bins
"""

import argparse
import collections
import multiprocessing
import pathlib
import resource
import selectors
import socket
import ssl
import statistics
import subprocess
import sys
import tempfile
import time

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "support"))
from processes import Processes

HOST = "127.0.0.1"
NODES = ["node0", "node1", "node2"]


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    release = pathlib.Path(__file__).resolve().parents[2] / "target/release"
    parser.add_argument("--programs", type=pathlib.Path, default=release,
                        help="directory of the binaries (default: target/release)")
    parser.add_argument("--connections", type=int, default=2000, help="per port (default: 2000)")
    parser.add_argument("--send", choices=["nothing", "partial-hello", "hello"], default="nothing",
                        help="what each connection sends before it stalls (default: nothing)")
    parser.add_argument("--source", default=HOST,
                        help="source address of the flood (default: that of members and clients)")
    parser.add_argument("--rounds", type=int, default=5, help="leaders to kill (default: 5)")
    parser.add_argument("--first-port", type=int, default=19281, help="first of six ports (default: 19281)")
    return parser.parse_args()


def initial_payload(kind):
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    try:
        ssl.create_default_context().wrap_bio(incoming, outgoing, server_hostname=HOST).do_handshake()
    except ssl.SSLWantReadError:
        pass
    hello = outgoing.read()
    return {"nothing": b"", "partial-hello": hello[:20], "hello": hello}[kind]


def flood(port, args):
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))
    payload, selector = initial_payload(args.send), selectors.DefaultSelector()
    reopen_at = collections.deque([0] * args.connections)
    while True:
        while reopen_at and reopen_at[0] <= time.monotonic():
            reopen_at.popleft()
            connection = socket.socket()
            connection.setblocking(False)
            if args.source != HOST:
                # IP_BIND_ADDRESS_NO_PORT: ports in TIME_WAIT would exhaust the address otherwise.
                connection.setsockopt(socket.IPPROTO_IP, 24, 1)
                connection.bind((args.source, 0))
            connection.connect_ex((HOST, port))
            selector.register(connection, selectors.EVENT_WRITE)
        for key, _ in selector.select(0.01):
            if not advance(selector, key, payload):
                selector.unregister(key.fileobj)
                key.fileobj.close()
                reopen_at.append(time.monotonic() + 1)


def advance(selector, key, payload):
    """Sends the payload once connected, then discards input. Returns False once closed."""
    try:
        if key.events == selectors.EVENT_READ:
            return bool(key.fileobj.recv(65536))
        key.fileobj.send(payload)
        selector.modify(key.fileobj, selectors.EVENT_READ)
        return True
    except OSError:
        return False


class Group:
    def __init__(self, args, directory):
        self.programs, self.directory = args.programs.resolve(), directory
        self.raft_ports = [args.first_port + index for index in range(3)]
        self.status_ports = [port + 3 for port in self.raft_ports]
        self.addresses = [f"{HOST}:{port}" for port in self.raft_ports]
        self.servers = Processes(directory)
        self.issue_certificate("ca")
        for name in NODES + ["client", "guest"]:
            self.issue_certificate(name, "-CA", "ca.pem", "-CAkey", "ca.key",
                       "-addext", "basicConstraints=critical,CA:FALSE",
                       "-addext", f"subjectAltName=DNS:{name},IP:{HOST}")
        self.tls = ssl.create_default_context(cafile=f"{directory}/ca.pem")
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT

    def issue_certificate(self, name, *extra_args):
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-nodes", "-subj", f"/CN={name}",
                        "-pkeyopt", "ec_paramgen_curve:prime256v1", "-keyout", f"{name}.key",
                        "-out", f"{name}.pem", *extra_args],
                       cwd=self.directory, check=True, capture_output=True)

    def start(self, index):
        command = [self.programs / "counter-server", f"data{index}", "counter", self.addresses[index],
                   ",".join(self.addresses), "--status", f"{HOST}:{self.status_ports[index]}",
                   *tls_arguments(NODES[index]), *(f"--member={name}" for name in NODES),
                   "--client=client"]
        self.servers.start(index, command, cwd=self.directory)

    def client_command(self, program, *arguments):
        group = ["--group", "counter"] if program == "jraft-admin" else ["counter"]
        return [self.programs / program, *group, ",".join(self.addresses),
                *tls_arguments("client"), *arguments]

    def client(self, program, *arguments):
        """Runs a new client until it succeeds, for at most 30 s. Returns its output."""
        command = self.client_command(program, *arguments)
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            result = subprocess.run(command, cwd=self.directory, capture_output=True, text=True)
            if result.returncode == 0:
                return result.stdout.strip()
        sys.exit(f"FAIL: `{' '.join(arguments)}` failed for 30 s: {result.stderr}")

    def probe(self, index):
        """Returns the seconds that /livez took, or infinity if it failed."""
        start = time.monotonic()
        try:
            with socket.create_connection((HOST, self.status_ports[index]), timeout=3) as plain, \
                    self.tls.wrap_socket(plain, server_hostname=HOST) as stream:
                stream.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
                if stream.recv(1024).startswith(b"HTTP/1.1 200"):
                    return time.monotonic() - start
        except OSError:
            pass
        return float("inf")


def tls_arguments(name):
    return ["--cert", f"{name}.pem", "--key", f"{name}.key", "--ca", "ca.pem"]


def run_round(group):
    probes, end = [], time.monotonic() + 6
    while time.monotonic() < end:
        probes += [group.probe(index) for index in range(3)]
        time.sleep(0.1)
    leader = group.addresses.index(group.client("jraft-admin", "leader"))
    start = time.monotonic()
    group.servers.stop(leader)
    group.client("counter-client", "add", "1")
    failover = time.monotonic() - start
    group.start(leader)
    time.sleep(2)
    print(f"/livez: {len(probes)} probes, median {statistics.median(probes) * 1000:.0f} ms, "
          f"max {max(probes) * 1000:.0f} ms; leader replaced in {failover * 1000:.0f} ms", flush=True)
    return max(probes) <= 1 and failover <= 3


def main():
    args = parse_arguments()
    with tempfile.TemporaryDirectory(prefix="jraft-flood.") as directory:
        group = Group(args, directory)
        with group.servers:
            for index in range(3):
                group.start(index)
            group.client("counter-client", "add", "1")
            for port in group.raft_ports + group.status_ports:
                multiprocessing.Process(target=flood, args=(port, args), daemon=True).start()
            passed = all([run_round(group) for _ in range(args.rounds)])
    print("PASS" if passed else "FAIL")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())

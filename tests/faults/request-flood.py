#!/usr/bin/env python3
"""Floods a three-member TLS group with the requests of a certificate that it denies.

Under write load, the certificate sends every type of request to the leader and to one follower: with
the maximum frame size, with the sizes that some types allow, and empty ones in bulk. Half of its
connections never read a response. Passes if no member changes its role, every write succeeds, and
no member's peak memory exceeds its peak under the write load alone by more than 64 MiB.

Uses loopback only, and needs Linux and OpenSSL 3 but not root. Build the programs first:
cargo build --release -p jraft-example -p jraft-admin --bins
"""

import argparse
import collections
import contextlib
import importlib
import json
import pathlib
import re
import socket
import ssl
import struct
import subprocess
import sys
import tempfile
import threading
import time

sys.dont_write_bytecode = True
shared = importlib.import_module("connection-flood")

ROOT = pathlib.Path(__file__).resolve().parents[2]
MAX_FRAME_BYTES, MAX_PART_BYTES, MAX_GROWTH_MIB = 64 << 20, 32767, 64
# In MessagePack, each of these bytes is an empty string.
FILLER = memoryview(b"\xa0" * MAX_FRAME_BYTES)


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--programs", type=pathlib.Path, default=ROOT / "target/release",
                        help="directory of the binaries (default: target/release)")
    parser.add_argument("--seconds", type=int, default=60,
                        help="duration of the flood, and of the write load before it (default: 60)")
    parser.add_argument("--connections", type=int, default=64, help="per member (default: 64)")
    parser.add_argument("--first-port", type=int, default=19291, help="first of six ports (default: 19291)")
    return parser.parse_args()


def request_names(address):
    source = (ROOT / "jraft-rpc/src/bolt/class_names.rs").read_text()
    names = ["com.alipay.sofa.jraft.rpc." + name for name in re.findall(r'"(\w+\$\w+Request)"', source)]
    names += [f"jraft.{name}" for name in ["Report", "Records", "Clock", "ListGroups"]]
    names += [f"jraft.{name}/counter/{address}" for name in ["Batch", "HashCheck"]]
    return names + ["jraft.Client/counter", "jraft.example.Stats/counter", "x" * MAX_PART_BYTES]


def frame_start(name, header_len, content_len):
    return struct.pack(">BBHBiBihhi", 1, 1, 1, 1, 7, 1, 60_000, len(name), header_len, content_len) + name.encode()


def send_requests(stream, name, reads):
    def send(data):
        for offset in range(0, len(data), 1 << 20):
            stream.sendall(data[offset:offset + (1 << 20)])
            if reads:
                stream.setblocking(False)
                with contextlib.suppress(ssl.SSLWantReadError):
                    while stream.recv(65536):
                        pass
                stream.settimeout(30)

    for header_len, content_len in [(0, 4 << 10), (0, 1 << 20), (MAX_PART_BYTES, MAX_FRAME_BYTES)]:
        send(frame_start(name, header_len, content_len) + FILLER[:header_len])
        if content_len == MAX_FRAME_BYTES:
            yield
        send(FILLER[:content_len])
    empty = frame_start(name, 0, 0)
    send(empty * ((1 << 20) // len(empty)))


def flood(context, port, number, started):
    """Cycles through all request types, until the process exits. Counts the largest frames."""
    names, reads = request_names(f"{shared.HOST}:{port}"), number % 2 == 0
    while True:
        with contextlib.suppress(OSError), socket.create_connection((shared.HOST, port), timeout=30) as plain, \
                context.wrap_socket(plain, server_hostname=shared.HOST) as stream:
            while True:
                number += 1
                for _ in send_requests(stream, names[number % len(names)], reads):
                    started[number % len(names)] += 1
        time.sleep(0.1)


def flood_status_port(context, port):
    while True:
        with contextlib.suppress(OSError), socket.create_connection((shared.HOST, port), timeout=30) as plain, \
                context.wrap_socket(plain, server_hostname=shared.HOST) as stream:
            stream.sendall(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % len(FILLER))
            stream.sendall(FILLER)
        time.sleep(0.01)


def peak_mib(group):
    texts = [pathlib.Path(f"/proc/{server.pid}/status").read_text() for server in group.servers.values()]
    return [int(re.search(r"VmHWM:\s*(\d+)", text)[1]) / 1024 for text in texts]


def role_changes(group):
    return sum(log.read_text().count(" role changed ") for log in pathlib.Path(group.directory).glob("*.log"))


def run_load(group, seconds):
    command = group.client_command("counter-client", "load", "--concurrency", "16", "--seconds", str(seconds))
    result = subprocess.run(command, cwd=group.directory, capture_output=True, text=True, timeout=seconds + 30)
    load = json.loads(result.stdout)
    print(f"  writes: {load['acked']} acknowledged, {load['unknown']} unknown, {load['failed']} rejected; "
          f"longest pause: {load['longest_gap_ms']} ms", flush=True)
    return load


def run(group, args):
    group.client("counter-client", "add", "1")
    print("without the flood", flush=True)
    run_load(group, args.seconds)
    peaks_before, changes_before = peak_mib(group), role_changes(group)
    assert changes_before > 0, "the logs must show the first election"

    print("with the flood", flush=True)
    context, started = group.tls, collections.Counter()
    context.load_cert_chain(f"{group.directory}/guest.pem", f"{group.directory}/guest.key")
    leader = group.addresses.index(group.client("jraft-admin", "leader"))
    for index in [leader, (leader + 1) % 3]:
        for number in range(args.connections):
            arguments = (context, group.raft_ports[index], number, started)
            threading.Thread(target=flood, args=arguments, daemon=True).start()
        threading.Thread(target=flood_status_port, args=(context, group.status_ports[index]), daemon=True).start()
    load = run_load(group, args.seconds)

    growth = [round(after - before) for before, after in zip(peaks_before, peak_mib(group))]
    changes, types = role_changes(group) - changes_before, len(request_names(""))
    print(f"  frames of 64 MiB: {started.total()}, of {len(started)} of {types} types; role changes: {changes}; "
          f"additional memory: {growth} MiB (leader: member {leader})")
    return (len(started) == types and changes == 0 and max(growth) <= MAX_GROWTH_MIB
            and load["acked"] > 0 and load["unknown"] + load["failed"] == 0)


def main():
    args = parse_arguments()
    with tempfile.TemporaryDirectory(prefix="jraft-flood.") as directory:
        group = shared.Group(args, directory)
        try:
            for index in range(3):
                group.start(index)
            passed = run(group, args)
        finally:
            for index in list(group.servers):
                group.kill(index)
    print("PASS" if passed else "FAIL")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())

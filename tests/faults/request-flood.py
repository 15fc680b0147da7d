#!/usr/bin/env python3
"""Floods a three-member TLS group with the requests of a certificate that it denies.

Under write load, the certificate sends every type of request to the leader and to one follower: with
the maximum frame size, with the sizes that some types allow, and empty ones in bulk. Half of its
connections never read a response. Passes if no member changes its role, every write succeeds, and
no member's peak memory exceeds its peak under the write load alone by more than 64 MiB.

Uses loopback only, and needs Linux and OpenSSL 3 but not root. Build the programs first:
cargo build --release -p jraft-example --bins
"""

import argparse
import asyncio
import collections
import contextlib
import importlib
import json
import logging
import pathlib
import re
import struct
import subprocess
import sys
import tempfile
import threading

sys.dont_write_bytecode = True
shared = importlib.import_module("connection-flood")

ROOT = pathlib.Path(__file__).resolve().parents[2]
MAX_FRAME_BYTES, MAX_PART_BYTES, MAX_GROWTH_MIB = 64 << 20, 32767, 64
# In MessagePack, each of these bytes is an empty string.
FILLER = memoryview(b"\xa0" * MAX_FRAME_BYTES)
# A port limits the rate of handshakes, so hundreds at once would all time out.
HANDSHAKES = asyncio.Semaphore(32)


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
    names += [f"jraft.{name}" for name in ["Reports", "Records"]]
    names += [f"jraft.{name}/counter/{address}" for name in ["Batch", "HashCheck", "Trim"]]
    return names + ["jraft.Client/counter", "jraft.example.Stats/counter", "x" * MAX_PART_BYTES]


def frame_start(name, header_len, content_len):
    return struct.pack(">BBHBiBihhi", 1, 1, 1, 1, 7, 1, 60_000, len(name), header_len, content_len) + name.encode()


async def send(writer, data):
    for offset in range(0, len(data), 1 << 16):
        writer.write(data[offset:offset + (1 << 16)])
        await writer.drain()
        await asyncio.sleep(0)


async def discard(reader):
    with contextlib.suppress(OSError):
        while await reader.read(1 << 16):
            pass


async def flood(context, port, number, started):
    """Cycles through all request types. Every other connection sends frames of the maximum size, and
    counts them in `started`."""
    names = request_names(f"{shared.HOST}:{port}")
    number, sends_largest = divmod(number, 2)
    reads = number % 2 == 0
    while True:
        with contextlib.suppress(OSError):
            async with HANDSHAKES:
                reader, writer = await asyncio.open_connection(shared.HOST, port, ssl=context)
            # The event loop keeps no strong reference to a task.
            _task = asyncio.create_task(discard(reader)) if reads else None
            while True:
                number += 1
                name = names[number % len(names)]
                if sends_largest:
                    await send(writer, frame_start(name, MAX_PART_BYTES, len(FILLER)) + FILLER[:MAX_PART_BYTES])
                    started[number % len(names)] += 1
                    await send(writer, FILLER)
                    continue
                empty = frame_start(name, 0, 0)
                await send(writer, empty * (1 + (1 << 16) // len(empty)))
                for length in [4 << 10, 1 << 20]:
                    await send(writer, frame_start(name, 0, length) + FILLER[:length])
        await asyncio.sleep(0.1)


async def flood_status_port(context, port):
    while True:
        with contextlib.suppress(OSError):
            _, writer = await asyncio.open_connection(shared.HOST, port, ssl=context)
            writer.write(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % len(FILLER))
            await send(writer, FILLER)
        await asyncio.sleep(0.01)


async def flood_members(group, indexes, connections, started):
    """Floods on one thread until the process exits, so that the members keep their share of the CPU."""
    group.tls.load_cert_chain(f"{group.directory}/guest.pem", f"{group.directory}/guest.key")
    floods = [flood_status_port(group.tls, group.status_ports[index]) for index in indexes]
    floods += [flood(group.tls, group.raft_ports[index], number, started)
               for number in range(connections) for index in indexes]
    await asyncio.gather(*floods)


def peak_mib(group):
    return [group.servers.peak_mib(name) for name in group.servers]


def roles(group):
    """Returns the roles that each member has had so far."""
    return [group.servers.roles(index) for index in range(3)]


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
    peaks_before, roles_before = peak_mib(group), roles(group)
    leader = [history[-1:] for history in roles_before].index(["leader"])

    print("with the flood", flush=True)
    started = collections.Counter()
    floods = flood_members(group, [leader, (leader + 1) % 3], args.connections, started)
    threading.Thread(target=asyncio.run, args=(floods,), daemon=True).start()
    load = run_load(group, args.seconds)

    growth = [round(after - before) for before, after in zip(peaks_before, peak_mib(group))]
    changes = sum(len(after) - len(before) for before, after in zip(roles_before, roles(group)))
    types = len(request_names(""))
    print(f"  frames of 64 MiB started: {started.total()}, of {len(started)} of {types} types; role changes: {changes}; "
          f"additional memory: {growth} MiB (leader: member {leader})")
    return (len(started) == types and changes == 0 and max(growth) <= MAX_GROWTH_MIB
            and load["acked"] > 0 and load["unknown"] + load["failed"] == 0)


def main():
    args = parse_arguments()
    logging.disable()  # asyncio reports each connection that a member closes
    with tempfile.TemporaryDirectory(prefix="jraft-flood.") as directory:
        group = shared.Group(args, directory)
        with group.servers:
            for index in range(3):
                group.start(index)
            passed = run(group, args)
    print("PASS" if passed else "FAIL")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())

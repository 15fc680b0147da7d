#!/usr/bin/env python3
"""Floods the leader of a group without TLS with abusive HTTP/2 or bolt frames.

For each flood, the script starts three members and kills a follower, so that the leader depends on
every response of the other one. One client writes meanwhile. A connection is opened again when the
leader closes it. Passes if no member changes its role, writes succeed, and a gRPC leader takes at
most 64 MiB of additional memory.

Uses loopback only, and needs Linux but not root. Build the programs first:
cargo build --release -p jraft-example --bins --features grpc
"""

import argparse
import itertools
import json
import pathlib
import random
import resource
import selectors
import socket
import struct
import subprocess
import sys
import tempfile
import time

sys.dont_write_bytecode = True
ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.append(str(ROOT / "tests/support"))
from processes import Processes

HOST = "127.0.0.1"
MAX_GROWTH_MIB = 64
PING_CLASS = b"com.alipay.sofa.jraft.rpc.RpcRequests$PingRequest"
APPEND_CLASS = b"com.alipay.sofa.jraft.rpc.RpcRequests$AppendEntriesRequest"
PING_MESSAGE = b"\x08\x01"
DATA, HEADERS, RST_STREAM, SETTINGS, PING, WINDOW_UPDATE, CONTINUATION = 0, 1, 3, 4, 6, 8, 9
END_STREAM, ACK, END_HEADERS = 1, 1, 4


def frame(kind, flags, stream, payload=b""):
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


def headers(stream, class_name=APPEND_CLASS, flags=END_HEADERS, more_fields=b""):
    """Encodes the headers of a call. After the first stream, they refer to HPACK's dynamic table."""
    path = b"/" + class_name + b"/_call"
    literals = bytes([0x44, len(path)]) + path + b"\x5f\x10application/grpc"
    fields = b"\x83\x86" + (literals if stream == 1 else b"\xbf\xbe")
    return frame(HEADERS, flags, stream, fields + more_fields)


def body_start(stream, declared_len, content=b"", flags=0):
    return frame(DATA, flags, stream, struct.pack(">BI", 0, declared_len) + content)


def ping_call(stream):
    return headers(stream, PING_CLASS) + body_start(stream, len(PING_MESSAGE), PING_MESSAGE, END_STREAM)


def streams(encode, count=50_000):
    return b"".join(encode(stream) for stream in range(1, 2 * count, 2))


def corrupt(data):
    position = random.randrange(len(data))
    return data[:position] + bytes([random.randrange(256)]) + data[position + 1:]


def floods():
    """Returns the floods by name. The connections of a flood cycle through its inputs."""
    reset = struct.pack(">I", 8)
    inputs = {
        "open": [streams(headers)],
        "reset": [streams(lambda stream: headers(stream) + frame(RST_STREAM, 0, stream, reset))],
        "fields": [streams(lambda stream: headers(stream, more_fields=b"\x90" * 120))],
        "oversized": [streams(lambda stream: headers(stream) + body_start(stream, 1 << 31, bytes(16_000)), 200)],
        "incomplete": [headers(1) + body_start(1, 4_190_000) + frame(DATA, 0, 1, bytes(16_384)) * 250],
        "tiny": [headers(1) + body_start(1, 1_000_000) + frame(DATA, 0, 1, b"a") * 300_000],
        "ping": [frame(PING, 0, 0, bytes(8)) * 300_000],
        "continuation": [headers(1, flags=0) + frame(CONTINUATION, 0, 1, bytes(16_384)) * 5],
        "calls": [frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30)) + streams(ping_call)],
        "malformed": [corrupt(streams(ping_call, 8)) for _ in range(1000)],
    }
    inputs["mixed"] = [variants[0] for variants in inputs.values()]
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + frame(SETTINGS, ACK, 0)
    inputs = {name: [preface + data for data in variants] for name, variants in inputs.items()}
    bolt_header = struct.pack(">BBHBiBihhi", 1, 1, 1, 1, 7, 1, 5000, len(PING_CLASS), 0, len(PING_MESSAGE))
    return inputs | {"bolt": [(bolt_header + PING_CLASS + PING_MESSAGE) * 100_000]}


def connect(selector, port, data):
    connection = socket.socket()
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 32 << 10)
    # Ports in TIME_WAIT would exhaust the address.
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.setblocking(False)
    connection.connect_ex((HOST, port))
    selector.register(connection, selectors.EVENT_READ | selectors.EVENT_WRITE, [memoryview(data)])


def advance(selector, key, events):
    """Discards responses, and sends more of the input. Returns False once the connection is closed."""
    try:
        if events & selectors.EVENT_READ and not key.fileobj.recv(1 << 18):
            return False
        if events & selectors.EVENT_WRITE:
            unsent = key.data[0]
            key.data[0] = unsent[key.fileobj.send(unsent[:1 << 16]):]
            if not key.data[0]:
                selector.modify(key.fileobj, selectors.EVENT_READ, key.data)
    except BlockingIOError:
        pass
    except OSError:
        return False
    return True


def flood(port, inputs, args):
    inputs = itertools.cycle(inputs)
    end = time.monotonic() + args.seconds
    with selectors.DefaultSelector() as selector:
        while time.monotonic() < end:
            for _ in range(min(50, args.connections - len(selector.get_map()))):
                connect(selector, port, next(inputs))
            for key, events in selector.select(0):
                if not advance(selector, key, events):
                    selector.unregister(key.fileobj).fileobj.close()
            time.sleep(0.01)  # leaves the members their share of the CPU
        for key in selector.get_map().values():
            key.fileobj.close()


def roles(servers):
    return [servers.roles(index) for index in range(3)]


def check(name, inputs, servers, directory, args):
    addresses = [f"{HOST}:{args.first_port + index}" for index in range(3)]
    group = [",".join(addresses)] + ([] if name == "bolt" else ["--grpc"])
    for index, address in enumerate(addresses):
        servers.start(index, [args.programs / "counter-server", f"{directory}/{index}", "counter", address, *group])
    load = [args.programs / "counter-client", "counter", *group, "load", "--concurrency", "1", "--seconds"]
    subprocess.run([*load, "1"], check=True, capture_output=True)
    roles_before = roles(servers)
    leader = [history[-1:] for history in roles_before].index(["leader"])
    servers.stop((leader + 1) % 3)
    peak_before = servers.peak_mib(leader)

    with subprocess.Popen([*load, str(args.seconds)], stdout=subprocess.PIPE) as client:
        flood(args.first_port + leader, inputs, args)
        writes = json.load(client.stdout)
    growth = servers.peak_mib(leader) - peak_before
    is_stable = roles(servers) == roles_before
    print(f"{name:13} {growth:4.0f} MiB, {writes['acked']:5} writes, longest pause {writes['longest_gap_ms']:4} ms, "
          f"{'no' if is_stable else 'A'} role changed", flush=True)
    return is_stable and writes["acked"] > 0 and (name == "bolt" or growth <= MAX_GROWTH_MIB)


def main():
    inputs = floods()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--programs", type=pathlib.Path, default=ROOT / "target/release",
                        help="directory of the binaries (default: target/release)")
    parser.add_argument("--only", nargs="+", choices=inputs, default=list(inputs), help="floods (default: all)")
    parser.add_argument("--seconds", type=int, default=20, help="per flood (default: 20)")
    parser.add_argument("--connections", type=int, default=1000, help="(default: 1000)")
    parser.add_argument("--first-port", type=int, default=19301, help="first of three ports (default: 19301)")
    args = parser.parse_args()
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (limit, limit))

    passed = True
    for name in args.only:
        with tempfile.TemporaryDirectory(prefix="jraft-flood.") as directory, Processes(directory) as servers:
            passed &= check(name, inputs[name], servers, directory, args)
    print("PASS" if passed else "FAIL")
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())

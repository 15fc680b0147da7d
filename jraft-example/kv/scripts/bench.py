#!/usr/bin/env python3
"""Compares the throughput and latency of jraft-kv, etcd and Redis, each as three local processes.

systems:
  kv          jraft-kv; the clients are spread over the processes, and send them any key
  kv-cluster  jraft-kv; each client sends only the keys whose shards its process leads
  etcd        the version in load/go.mod; all clients use the leader, and reads are linearizable
  redis       a primary and two replicas with `appendfsync always`. It does not wait for the
              replicas and has no consensus, so it is an upper bound and not an equivalent
  kv-old      like `kv`, but the program of `--compare`

A case is OPERATION:CLIENTS[:PIPELINE], where OPERATION is `set` or `get`. Each client picks random
keys, and waits for the replies to one pipeline before it sends the next. A latency is that of a
whole pipeline. etcd has no pipelines. Each `set` case starts with new, empty servers. The `get`
cases share servers that contain every key. Any error or wrong value fails the run. On Linux and with
one shard, the table includes the CPU time per command of the process that leads the shard.

Needs Go, which builds the load generator and etcd, and Redis or Valkey. Keep the machine idle.
A round of the default cases takes about five minutes on two CPUs.

examples:
  bench.py --rounds 3 --publish
  JRAFT_KV_SHARDS=8 bench.py --systems kv set:64:16
  bench.py --systems kv --compare old/jraft-kv --rounds 3 set:64
"""

import argparse
import collections
import concurrent.futures
import datetime
import json
import os
import re
import shlex
import shutil
import statistics
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

sys.dont_write_bytecode = True
import cluster
from cluster import ROOT, WORK, Connection, Failure, log

sys.path.append(str(ROOT / "tests/bench"))
import chart

SYSTEMS = {
    "kv": "jraft-kv",
    "kv-cluster": "jraft-kv, cluster",
    "etcd": "etcd",
    "redis": "Redis",
    "kv-old": "jraft-kv, old",
}
DEFAULT_SYSTEMS = [system for system in SYSTEMS if system != "kv-old"]
CASES = ["set:64", "set:512", "set:64:16", "set:64:256", "get:64", "get:512", "get:64:16"]
# The goals for writes, as multiples of etcd without pipelining and of Redis with it.
ETCD_TARGET, REDIS_TARGET = 3, 0.5
PUBLISHED, IMAGE = ROOT / "docs/benchmarks-kv.json", ROOT / "docs/images/kv-benchmark.svg"

Case = collections.namedtuple("Case", "operation clients pipeline")


def parse_case(text):
    if not (match := re.fullmatch(r"(set|get):([1-9]\d*)(?::([1-9]\d*))?", text)):
        raise argparse.ArgumentTypeError(f"expected set|get:CLIENTS[:PIPELINE], got {text}")
    return Case(match[1], int(match[2]), int(match[3] or 1))


def parse_systems(text):
    if unknown := set(text.split(",")) - set(DEFAULT_SYSTEMS):
        raise argparse.ArgumentTypeError(f"unknown system: {', '.join(unknown)}")
    return [system for system in SYSTEMS if system in text.split(",")]


class Etcd(cluster.Servers):
    def __init__(self, program):
        self.program = program

    def command(self, index):
        peers = [f"http://127.0.0.1:{port}" for port in self.peer_ports]
        clients = f"http://127.0.0.1:{self.ports[index]}"
        options = {
            "name": index,
            "data-dir": self.directory / str(index),
            "listen-client-urls": clients,
            "advertise-client-urls": clients,
            "listen-peer-urls": peers[index],
            "initial-advertise-peer-urls": peers[index],
            "initial-cluster": ",".join(f"{name}={url}" for name, url in enumerate(peers)),
            # Otherwise it spends CPU on a warning for each slow request.
            "log-level": "error",
        }
        return [self.program, *(f"--{name}={value}" for name, value in options.items())]

    def is_ready(self):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        urls = [f"http://127.0.0.1:{port}/health" for port in self.ports]
        return all(json.load(opener.open(url, timeout=10))["health"] == "true" for url in urls)


class Redis(cluster.Servers):
    def __init__(self, program):
        self.program = program

    def command(self, index):
        command = [self.program, "--bind", "127.0.0.1", "--port", self.ports[index]]
        command += ["--dir", self.directory / str(index), "--save", ""]
        command += ["--appendonly", "yes", "--appendfsync", "always"]
        command += ["--repl-diskless-sync-delay", "0"]
        return command + (["--replicaof", "127.0.0.1", self.ports[0]] if index else [])

    def is_ready(self):
        with Connection(self.ports[0]) as primary:
            primary.call("SET", "ready", "1")
            return primary.call("WAIT", "2", "500") == 2


def go_build(name, package):
    cluster.need("go", "see https://go.dev/dl")
    WORK.mkdir(parents=True, exist_ok=True)
    cluster.check_call(
        ["go", "build", "-o", WORK / name, package], cwd=Path(__file__).parent / "load"
    )
    return WORK / name


def find_programs(options):
    """Returns the server program of each selected system."""
    programs = {}
    if "redis" in options.systems:
        programs["redis"] = options.redis or shutil.which("valkey-server") or "redis-server"
        cluster.need(programs["redis"], "run `apt-get install redis-server`")
    if "etcd" in options.systems:
        log("building etcd, which takes a minute the first time")
        programs["etcd"] = options.etcd or go_build("etcd", "go.etcd.io/etcd/server/v3")
        cluster.need(programs["etcd"], "omit --etcd to build it")
    programs = {system: programs.get(system) or cluster.binary("deploy") for system in options.systems}
    if options.compare:
        cluster.need(options.compare, "pass the path of a jraft-kv program to --compare")
        programs["kv-old"] = options.compare.resolve()
    return programs


def version(program):
    output = subprocess.run([program, "--version"], capture_output=True, text=True).stdout
    return f"{output.split()[0]} {re.search(r'[0-9]+([.][0-9]+)+', output)[0]}"


def run_load(options, system, servers, case):
    protocol = {"kv-cluster": "cluster", "etcd": "etcd"}.get(system, "redis")
    flags = {
        **case._asdict(),
        "protocol": protocol,
        "servers": cluster.addresses(servers.ports[:1] if system == "redis" else servers.ports),
        "keys": options.keys,
        "value-bytes": options.value_bytes,
        "warmup": f"{options.warmup}s",
        "duration": f"{options.seconds}s",
    }
    command = [WORK / "load", *(f"-{name}={value}" for name, value in flags.items())]
    timeout = options.warmup + options.seconds + 600
    result = subprocess.run(command, stdout=subprocess.PIPE, timeout=timeout)
    if result.returncode != 0:
        raise Failure(f"the load generator failed on {system}")
    servers.check_running()
    return result.stdout


def find_shard_leader(system, servers):
    """Returns the index of the process whose CPU time is reported, or None."""
    if not system.startswith("kv") or servers.shards > 1 or sys.platform != "linux":
        return None
    if not (status := servers.admin("status")):
        raise Failure("`status` failed")
    _placement, shard = status["cluster"]["groups"]
    return servers.peer_ports.index(int(shard["leader"].split(":")[1]))


def cpu_share(options, servers, index):
    """Returns the number of CPUs that a server uses under a load that is just starting."""
    # The load generator connects first, so its measurement starts and ends a little later.
    time.sleep(options.warmup + 0.1 * options.seconds)
    started, before = time.monotonic(), servers.processes.cpu_seconds(index)
    time.sleep(0.9 * options.seconds)
    return (servers.processes.cpu_seconds(index) - before) / (time.monotonic() - started)


def measure_case(options, system, servers, case):
    leader = find_shard_leader(system, servers)
    with concurrent.futures.ThreadPoolExecutor() as pool:
        share = None if leader is None else pool.submit(cpu_share, options, servers, leader)
        result = json.loads(run_load(options, system, servers, case))
    if share and result["ops_per_s"]:
        result["leader_cpu_us"] = share.result() * 1e6 / result["ops_per_s"]
    return result


def measure(options, system, program, cases):
    """Runs the cases on one new set of servers, and yields a result for each."""
    if system.startswith("kv"):
        servers = cluster.Cluster(shlex.split(options.serve), program=program)
    else:
        servers = {"etcd": Etcd, "redis": Redis}[system](program)
    with servers:
        if system.startswith("kv"):
            # Otherwise leadership would be transferred during the measurement.
            servers.wait_until("the leaders are spread", servers.are_leaders_spread, timeout=30)
        if cases[0].operation == "get":
            log(f"writing {options.keys:,} keys to {system}")
            # 128 is etcd's limit for a transaction.
            run_load(options, system, servers, Case("fill", 64, 128))
        for case in cases:
            result = measure_case(options, system, servers, case)
            log(f"{':'.join(map(str, case))} {system}: {result['ops_per_s']:,.0f}/s")
            yield {"system": system, **case._asdict(), **result}


def run(options):
    programs = find_programs(options)
    go_build("load", ".")
    batches = [[case] for case in options.cases if case.operation == "set"]
    batches.append([case for case in options.cases if case.operation == "get"])
    results = []
    # The systems take turns, because a machine's speed varies over time.
    for batch in batches * options.rounds:
        for system, program in programs.items():
            if cases := [case for case in batch if system != "etcd" or case.pipeline == 1]:
                results += measure(options, system, program, cases)
    conditions = (
        f"{options.keys:,} keys, {options.value_bytes}-byte values, "
        f"median of {options.rounds} x {options.seconds:g} s, "
        f"{os.cpu_count()} CPUs, {datetime.date.today()}"
    )
    versions = {system: version(program) for system, program in programs.items()}
    return {
        "conditions": conditions,
        "serve": options.serve,
        "versions": versions,
        "results": results,
    }


def medians(report):
    """Returns {case: {system: {column: median over the rounds}}}."""
    cases = {}
    for result in report["results"]:
        case = Case(*(result[field] for field in Case._fields))
        cases.setdefault(case, {}).setdefault(result["system"], []).append(result)
    columns = ["ops_per_s", "p50_us", "p99_us", "leader_cpu_us"]
    for systems in cases.values():
        for system, rounds in systems.items():
            keys = [key for key in columns if all(key in result for result in rounds)]
            systems[system] = {key: statistics.median(it[key] for it in rounds) for key in keys}
    return cases


def comparison(case, systems, system):
    """Returns the cells that compare jraft-kv with etcd, with Redis and with the target."""
    ratios = {
        peer: systems[system]["ops_per_s"] / systems[peer]["ops_per_s"]
        for peer in ["etcd", "redis"]
        if system.startswith("kv") and peer in systems and systems[peer]["ops_per_s"]
    }
    cells = [f"{ratios[peer]:.2f}x" if peer in ratios else "" for peer in ["etcd", "redis"]]
    peer, target = ("etcd", ETCD_TARGET) if case.pipeline == 1 else ("redis", REDIS_TARGET)
    if case.operation != "set" or peer not in ratios:
        return cells + [""]
    return cells + [f"{target}x {SYSTEMS[peer]}: {'met' if ratios[peer] >= target else 'missed'}"]


def table(report):
    rows = [
        [case.operation.upper(), SYSTEMS[system], str(case.clients), str(case.pipeline)]
        + [f"{result['ops_per_s']:,.0f}"]
        + [f"{result[key] / 1000:.1f} ms" for key in ["p50_us", "p99_us"]]
        + [f"{result['leader_cpu_us']:.1f} us" if "leader_cpu_us" in result else ""]
        + comparison(case, systems, system)
        for case, systems in medians(report).items()
        for system, result in systems.items()
    ]
    header = "command, system, clients, pipeline, commands/s, p50, p99, leader CPU"
    header += ", vs etcd, vs Redis, target"
    versions = ", ".join(dict.fromkeys(report["versions"].values()))
    return f"{chart.table(header, rows)}\n{versions}; {report['conditions']}"


def draw(report):
    cases, parts, bottom = medians(report), [], 0
    sections = [
        ("Durable writes per second", lambda it: it.operation == "set" and it.pipeline == 1),
        ("Pipelined writes per second", lambda it: it.operation == "set" and it.pipeline > 1),
        ("Reads per second", lambda it: it.operation == "get"),
    ]
    subtitles = [
        f"SET, three processes, fsync, {report['conditions']}",
        "In both charts, Redis uses appendfsync always but does not wait for its two replicas",
        "GET of existing keys; linearizable except for Redis",
    ]
    for (title, includes), subtitle in zip(sections, subtitles):
        # The chart has room for three panels.
        selected = list(filter(includes, cases))[:3]
        systems = [it for it in SYSTEMS if any(it in cases[case] for case in selected)]
        panels = {heading(case): [bars(cases[case], it) for it in systems] for case in selected}
        if panels:
            labels = [SYSTEMS[system] for system in systems]
            section, bottom = chart.section(bottom, title, subtitle, labels, panels)
            parts += section
    return chart.svg_document(parts, bottom)


def heading(case):
    return f"{case.clients} clients" + f", pipelines of {case.pipeline}" * (case.pipeline > 1)


def bars(systems, system):
    color = chart.BLUE if system.startswith("kv") else chart.GRAY
    return [(color, systems[system]["ops_per_s"])] if system in systems else []


def main():
    parser = cluster.argument_parser(__doc__)
    add = parser.add_argument
    default_cases = [parse_case(case) for case in CASES]
    add(
        "cases",
        nargs="*",
        type=parse_case,
        default=default_cases,
        help=f"default: {' '.join(CASES)}",
    )
    add("--systems", type=parse_systems, default=DEFAULT_SYSTEMS, metavar="A,B", help="default: all")
    add("--compare", type=Path, metavar="PROGRAM", help="also measure this older jraft-kv")
    add("--serve", default="", metavar="ARGUMENTS", help="extra arguments for `jraft-kv serve`")
    add("--seconds", type=float, default=4, help="length of each measurement (default: 4)")
    add("--warmup", type=float, default=1, help="seconds of load before it (default: 1)")
    add("--rounds", type=int, default=1, help="repeat all cases, and report medians (default: 1)")
    add("--keys", type=int, default=1_000_000, help="size of the key space (default: 1000000)")
    add("--value-bytes", type=int, default=100, help="size of a value (default: 100)")
    add("--etcd", metavar="PROGRAM", help="use this etcd instead of building one")
    add("--redis", metavar="PROGRAM", help="default: valkey-server, or else redis-server")
    add(
        "--json",
        type=Path,
        default=WORK / "bench.json",
        metavar="FILE",
        help="where to save the "
        "results (default: target/kv-scripts/bench.json); the chart is saved next to it",
    )
    add("--merge", type=Path, nargs="+", metavar="FILE", help="combine saved results; run nothing")
    add(
        "--publish",
        action="store_true",
        help=f"save as docs/{PUBLISHED.name} and docs/images/{IMAGE.name}",
    )
    options = parser.parse_args()
    reports = [json.loads(path.read_text()) for path in options.merge or []] or [run(options)]
    report = {**reports[0], "results": [result for it in reports for result in it["results"]]}
    report["versions"] = dict(pair for it in reports for pair in it["versions"].items())
    if any(
        (it["conditions"], it["serve"]) != (report["conditions"], report["serve"]) for it in reports
    ):
        raise Failure("the results were measured under different conditions")
    print(table(report))
    data, image = (
        (PUBLISHED, IMAGE) if options.publish else (options.json, options.json.with_suffix(".svg"))
    )
    data.write_text(json.dumps(report, indent=1) + "\n")
    image.write_text(draw(report))
    log(f"saved {data} and {image}")


if __name__ == "__main__":
    cluster.run_main(main)

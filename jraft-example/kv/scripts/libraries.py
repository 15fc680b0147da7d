#!/usr/bin/env python3
"""Checks that libraries for locks, rate limits, caches and sessions work unchanged with jraft-kv.

For each library, a program in libraries/ repeats a round of checks with concurrent clients on two
machines. Meanwhile, this script kills the third machine, which leads shard 0. No client may get an
error. Everything runs with 1 shard and with 8 shards, unless JRAFT_KV_SHARDS is set.

Needs Python 3.15 with venv, Go, Node.js 26 with npm, and JDK 25 with Maven. Installs the libraries
in target/kv-scripts/libraries.
"""

import functools
import os
import shutil
import subprocess
import sys
from pathlib import Path

from cluster import WORK, Cluster, Connection, Failure, Processes
from cluster import argument_parser, check_call, log, need, run_main

SOURCES = Path(__file__).resolve().parent / "libraries"
BUILD = WORK / "libraries"
PYPI = ["redis==8.2.1", "limits==5.8.0", "django==5.2.20", "django-redis==7.0.0"]
NPM = ["connect-redis@11.0.0", "redis@6.4.0", "express@5.3.0", "express-session@1.19.0"]
# The hash tag of slot 0, so that keys with the tag are in the shard whose leader is killed.
TAG = "{06S}"
ROUNDS = 3


@functools.cache
def install_python():
    venv = BUILD / "venv"
    if not (venv / "bin/pip").exists() and subprocess.call([sys.executable, "-m", "venv", venv]):
        raise Failure("cannot create a virtual environment; run `apt-get install python3-venv`")
    check_call([venv / "bin/pip", "install", "--quiet", "--disable-pip-version-check", *PYPI])
    return [venv / "bin/python", SOURCES / "checks.py"]


def install_go():
    need("go", "see https://go.dev/dl")
    check_call(["go", "build", "-buildvcs=false", "-o", BUILD / "redsync"], cwd=SOURCES)
    return [BUILD / "redsync"]


def install_node():
    for program in ["node", "npm"]:
        need(program, "see https://nodejs.org/en/download")
    check_call(["npm", "install", "--prefix", BUILD, "--no-audit", "--ignore-scripts", *NPM])
    # Node.js searches for packages from the directory of the program.
    return ["node", shutil.copy(SOURCES / "connect-redis.mjs", BUILD)]


def install_java():
    for program in ["java", "javac", "mvn"]:
        need(program, "run `apt-get install default-jdk-headless maven`")
    goal = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"
    options = [f"-Dmaven.repo.local={BUILD}/maven", f"-Dmdep.outputFile={BUILD}/classpath"]
    check_call(["mvn", "--batch-mode", "--quiet", *options, goal], cwd=SOURCES)
    return ["java", "-cp", (BUILD / "classpath").read_text(), SOURCES / "SpringSession.java"]


# Each function returns a command, to which `check` appends two ports, a hash tag (empty with one
# shard) and a path. The program prints a line after each round, until the path exists. It checks
# expiry last, so that it is not idle when the leader is killed.
LIBRARIES = {
    "redis-py": lambda: [*install_python(), "redis-py"],
    "limits": lambda: [*install_python(), "limits"],
    "django": lambda: [*install_python(), "django"],
    "django-redis": lambda: [*install_python(), "django-redis"],
    "redsync": install_go,
    "connect-redis": install_node,
    "spring-session": install_java,
}


def leader(cluster):
    """Returns the index of the machine that leads shard 0."""
    groups = (cluster.admin("status") or {}).get("cluster", {}).get("groups", [])
    for group in groups:
        if group["group"] == {"shard": 0} and group["leader"]:
            return cluster.peer_ports.index(int(group["leader"].split(":")[1]))
    raise Failure("cannot find the leader of shard 0")


def wait_for_rounds(cluster, program, output, when):
    def rounds():
        if program.poll() is not None:
            raise Failure(f"the program exited with status {program.returncode} {when}")
        return output.read_text().count("round\n")

    # The round in progress does not count.
    last = rounds() + 1 + ROUNDS
    cluster.wait_until(f"{ROUNDS} rounds are complete {when}", lambda: rounds() >= last)


def check(cluster, name, command):
    index = leader(cluster)
    ports = [str(port) for port in cluster.ports if port != cluster.ports[index]]
    output, stop = cluster.directory / f"{name}.out", cluster.directory / f"{name}.stop"
    tag = TAG if cluster.shards > 1 else ""
    clients = Processes(cluster.directory)
    with output.open("w") as file:
        program = clients.start(name, [*command, *ports, tag, stop], stdout=file, stderr=None)
    try:
        wait_for_rounds(cluster, program, output, "before the kill")
        if leader(cluster) != index:
            raise Failure("the leader of shard 0 changed before the kill")
        cluster.kill(index)
        # These keys are in all shards, so the rounds continue throughout the elections.
        cluster.wait_until(
            "all shards have a leader",
            lambda: all(call(ports[0], "EXISTS", f"probe:{n}") == 0 for n in range(64)),
        )
        wait_for_rounds(cluster, program, output, "after the kill")
        stop.touch()
        cluster.wait_until("the program exits", lambda: program.poll() is not None)
        if program.returncode != 0:
            raise Failure(f"the program exited with status {program.returncode}")
    finally:
        clients.stop(name)
        if index not in cluster.processes:
            cluster.start(index)


def call(port, *command):
    with Connection(port) as connection:
        return connection.call(*command)


def passes(cluster, name, command):
    cluster.wait_until("the servers are ready", cluster.is_ready)
    # Otherwise, the balancer could move the leader during the check.
    cluster.wait_until("the leaders are spread", cluster.are_leaders_spread)
    call(cluster.ports[0], "FLUSHALL")
    try:
        check(cluster, name, command)
    except Failure as failure:
        log(f"FAILED: {name}, shards={cluster.shards}: {failure}")
        return False
    log(f"ok: {name}, shards={cluster.shards}")
    return True


def main():
    parser = argument_parser(__doc__)
    parser.add_argument("library", nargs="*", help=f"{', '.join(LIBRARIES)} (default: all)")
    names = parser.parse_args().library or LIBRARIES
    if unknown := set(names) - set(LIBRARIES):
        parser.error(f"unknown library: {', '.join(unknown)}")
    BUILD.mkdir(parents=True, exist_ok=True)
    commands = {name: LIBRARIES[name]() for name in names}
    results = []
    for shards in [None] if "JRAFT_KV_SHARDS" in os.environ else [1, 8]:
        with Cluster(shards=shards) as cluster:
            results += [passes(cluster, name, command) for name, command in commands.items()]
    if not all(results):
        raise Failure(f"{results.count(False)} of {len(results)} checks failed")


if __name__ == "__main__":
    run_main(main)

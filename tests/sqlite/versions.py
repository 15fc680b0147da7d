#!/usr/bin/env python3
"""Checks the SQLite store with each end of the range of rusqlite versions that it accepts.

The parts are:

  neighbours  Builds and runs a program with jraft-db and the newest release of each crate that
              also links SQLite. Cargo allows only one version of SQLite in a program.
  tests       Runs the tests of jraft-db with the oldest and with the newest rusqlite, and
              compiles it with each version in between.
  upgrade     Upgrades a group from the oldest to the newest, one member at a time and under load,
              with expression indexes, FTS5, R*Tree and statistics. No member may halt, no
              index may be stale, and the hashes must match at each step, after a repair and after
              a restore.

Builds in target/sqlite-versions, from a copy of the sources, so that Cargo.lock is not changed.
"""

import argparse
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.dont_write_bytecode = True
sys.path.append(str(ROOT / "tests/support"))
from processes import Processes

TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
WORK = TARGET / "sqlite-versions"
SOURCES = WORK / "sources"
# The tests that compile only with the newest rusqlite.
NEWEST_TESTS = "jraft-core/db/tests/sqlite/parameters/newest_rusqlite.rs"
TIMEOUT_SECONDS = 120
# The commands that each member must complete between two steps of the upgrade.
COMMANDS_PER_STEP = 200

# The arguments of `cargo add`, and a statement that uses the crate's own binding of SQLite.
NEIGHBOURS = {
    "sqlx": (
        "sqlx --no-default-features --features postgres,sqlite,runtime-tokio",
        """let connect = <sqlx::SqliteConnection as sqlx::Connection>::connect("sqlite::memory:");
           jraft_core::block_on(connect).unwrap();"""),
    "diesel": (
        "diesel --no-default-features --features sqlite",
        """<diesel::SqliteConnection as diesel::Connection>::establish(":memory:").unwrap();"""),
    "refinery": (
        "refinery --features rusqlite",
        """let mut db = jraft_db::sqlite::rusqlite::Connection::open_in_memory().unwrap();
           refinery::Runner::new(&[]).run(&mut db).unwrap();"""),
    "sea-query-rusqlite": (
        "sea-query-rusqlite",
        """let db = jraft_db::sqlite::rusqlite::Connection::open_in_memory().unwrap();
           let values = sea_query_rusqlite::RusqliteValues(Vec::new());
           db.execute("CREATE TABLE t(a)", &*values.as_params()).unwrap();"""),
}
NEIGHBOUR_MAIN = """
use jraft_core::store::{Location, Store};

fn main() {
    let location = Location::new("data", "g".parse().unwrap());
    let store = jraft_db::sqlite::Sqlite::open(&location).unwrap();
    STATEMENT
    println!("runs with {}", store.engine().unwrap());
}
"""


def cargo(*arguments, cwd=SOURCES):
    print("+ cargo", *arguments, flush=True)
    environment = {**os.environ, "CARGO_TARGET_DIR": str(WORK / "target")}
    if subprocess.run(["cargo", *arguments], cwd=cwd, env=environment).returncode != 0:
        sys.exit(f"FAILED: cargo {' '.join(arguments)}")


def copy_sources():
    """Copies the files that Git does not ignore. Their times are kept, so that builds are reused."""
    shutil.rmtree(SOURCES, ignore_errors=True)
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(command, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_file():
            (SOURCES / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, SOURCES / name)


def rusqlite_versions():
    """Returns the first release of each minor version of the range."""
    manifest = (ROOT / "Cargo.toml").read_text()
    oldest, end = re.search(r'rusqlite = \{ version = ">=0\.(\d+), <0\.(\d+)"', manifest).groups()
    return [f"0.{minor}.0" for minor in range(int(oldest), int(end))]


def check_neighbours():
    for name, (dependency, statement) in NEIGHBOURS.items():
        with tempfile.TemporaryDirectory() as directory:
            project = pathlib.Path(directory)
            cargo("init", "--quiet", "--vcs", "none", "--name", f"with-{name}", cwd=project)
            # With jraft-db in the manifest, Cargo could choose an old release that fits.
            cargo("add", "--quiet", *dependency.split(), cwd=project)
            cargo("add", "--quiet", "--path", str(SOURCES / "jraft-core"), cwd=project)
            cargo("add", "--quiet", "--path", str(SOURCES / "jraft-core/db"),
                  "--no-default-features", "--features", "sqlite", cwd=project)
            with open(project / "Cargo.toml", "a") as manifest:
                manifest.write("\n[profile.dev]\ndebug = false\nincremental = false\n")
            (project / "src/main.rs").write_text(NEIGHBOUR_MAIN.replace("STATEMENT", statement))
            # The lock file has the SQLite that the neighbour alone has chosen.
            (project / "Cargo.lock").unlink(missing_ok=True)
            cargo("run", "--quiet", cwd=project)


def build_and_test(version, runs_tests):
    """Returns the path of a member that links rusqlite `version`."""
    cargo("update", "--quiet", "rusqlite", "--precise", version)
    is_newest = version == rusqlite_versions()[-1]
    (SOURCES / NEWEST_TESTS).write_text((ROOT / NEWEST_TESTS).read_text() if is_newest else "")
    cargo("test", "-p", "jraft-db", "--all-features", *([] if runs_tests else ["--no-run"]))
    return shutil.copy(WORK / "target/debug/examples/upgraded_member", WORK / f"member-{version}")


def wait_until(description, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"FAILED: timed out waiting until {description}")
        time.sleep(0.2)


class Group:
    """Three members, each of which proposes commands for as long as it runs."""

    def __init__(self, processes, directory, first_port):
        self.processes = processes
        self.directory = directory
        self.members = [f"127.0.0.1:{first_port + offset}" for offset in range(3)]

    def start(self, member, program, *backup):
        command = [program, member, ",".join(self.members), self.directory / member, *backup]
        self.processes.start(member, command, stdin=subprocess.PIPE)

    def stop(self, member, deletes_data=False):
        self.processes[member].stdin.close()
        self.processes[member].wait(TIMEOUT_SECONDS)
        if deletes_data:
            shutil.rmtree(self.directory / member)

    def admin(self, *arguments):
        """Returns whether the command has succeeded, and its result."""
        command = [TARGET / "debug/jraft-admin", ",".join(self.members), "-g", "shop", "--json"]
        result = subprocess.run([*command, *arguments], capture_output=True, text=True)
        return result.returncode == 0, json.loads(result.stdout)

    def status(self):
        status = self.admin("status")[1]["groups"][0]
        for member in status["members"]:
            if member["halted_at"] is not None:
                sys.exit(f"FAILED: {member['peer']} has halted: {status['problems']}")
        return status

    def check(self, step):
        """Lets each member lead for a while, and compares the hashes."""
        for leader in self.members:
            wait_until(f"{leader} leads", lambda: self.admin("transfer", leader)[0])
            goals = {member: self.successes(member) + COMMANDS_PER_STEP for member in self.members}
            wait_until("all members have completed commands", lambda: self.status() and all(
                self.successes(member) >= goal for member, goal in goals.items()))
        is_equal, result = self.admin("check-hash")
        if not is_equal:
            sys.exit(f"FAILED: {step}: {result}")
        engines = [member["database_engine"] for member in self.status()["members"]]
        print(f"{step}: equal hashes with {', '.join(engines)}", flush=True)

    def successes(self, member):
        return self.processes.log(member).splitlines().count("ok")


def check_upgrade(old, new, first_port):
    subprocess.run(["cargo", "build", "--locked", "-p", "jraft-admin"], cwd=ROOT, check=True)
    with tempfile.TemporaryDirectory() as name, Processes(name) as processes:
        directory = pathlib.Path(name)
        group = Group(processes, directory, first_port)
        for member in group.members:
            group.start(member, old)
        group.check("before the upgrade")

        for member in group.members:
            group.stop(member)
            group.start(member, new)
            group.check(f"after the upgrade of {member}")

        group.stop(group.members[0], deletes_data=True)
        group.start(group.members[0], new)
        group.check("after a repair")

        if not group.admin("backup", directory / "backup")[0]:
            sys.exit("FAILED: backup")
        for member in group.members:
            group.stop(member, deletes_data=True)
        for member, program in zip(group.members, [old, new, new]):
            group.start(member, program, directory / "backup")
        group.check("after a restore")
        wait_until("the group is healthy", lambda: group.admin("status")[0])


def main():
    parts = ["neighbours", "tests", "upgrade"]
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=parts, action="append", help="run only this part")
    parser.add_argument("--first-port", type=int, default=19700,
                        help="the first of three ports (default: 19700)")
    arguments = parser.parse_args()
    parts = arguments.only or parts

    copy_sources()
    if "neighbours" in parts:
        check_neighbours()
    oldest, *between, newest = rusqlite_versions()
    if "tests" in parts or "upgrade" in parts:
        old, new = (build_and_test(version, "tests" in parts) for version in (oldest, newest))
    if "tests" in parts:
        for version in between:
            cargo("update", "--quiet", "rusqlite", "--precise", version)
            cargo("build", "-p", "jraft-db", "--all-features")
    if "upgrade" in parts:
        check_upgrade(old, new, arguments.first_port)
    print("passed:", ", ".join(parts))


if __name__ == "__main__":
    main()

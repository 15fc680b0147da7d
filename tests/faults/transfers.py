#!/usr/bin/env python3
"""Repairs, backs up, moves and enlarges a cluster whose data takes 60 % of its disks.

Each machine gets a tmpfs of the same size, so this needs root, and memory for four of them. Random
rows are overwritten throughout. Senders, receivers and the admin tool are killed in the middle of
transfers. At the end, the cluster and its restored backup must have every acknowledged write.

With `--measure`, the machines use the real disk, and only the repair and a backup are timed.
"""

import argparse
import json
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "support"))
from processes import Processes  # noqa: E402

MIB = 1 << 20
TIMEOUT_SECONDS = 300
# The disk space of one row, including the unused part of its page.
ROW_BYTES = 1030


def wait_until(description, condition, interval=0.25):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"FAIL: timed out waiting until {description}")
        time.sleep(interval)


def check(condition, description):
    if not condition:
        sys.exit(f"FAIL: {description}")


class Cluster:
    """Machines that are named by numbers, and one process that writes to them."""

    def __init__(self, args, store, root, processes):
        self.args = args
        self.store = store
        self.root = root
        self.processes = processes
        self.program = args.programs / "sharded-values"
        self.members = [0, 1, 2]
        self.step_started = time.monotonic()

    def address(self, machine):
        return f"127.0.0.1:{self.args.port + machine}"

    def seeds(self):
        return ",".join(map(self.address, self.members))

    def disk(self, machine):
        return self.root / f"disk{machine}"

    def start(self, machine):
        disk = self.disk(machine)
        disk.mkdir(exist_ok=True)
        if not self.args.measure and not disk.is_mount():
            size = f"size={self.args.disk_mib}m"
            subprocess.run(["mount", "-t", "tmpfs", "-o", size, "tmpfs", disk], check=True)
        # With the default sizes, the log would take a quarter of so small a disk.
        options = [f"--set={name}={8 * MIB}" for name in ["log_retention_bytes", "wal_segment_bytes"]]
        options.append(f"--seeds={self.seeds()}")
        place = [f"--raft={self.address(machine)}", f"--data={disk / 'data'}"]
        self.processes.start(machine, [self.program, self.store, *place, *options])

    def restart(self, machine):
        self.processes.stop(machine)
        self.start(machine)

    def wipe(self, machine):
        self.processes.stop(machine)
        shutil.rmtree(self.disk(machine) / "data")

    def admin_command(self, *words):
        wait = [] if "status" in words else [f"--wait={TIMEOUT_SECONDS}"]
        return [self.args.programs / "jraft-admin", self.seeds(), "--json", *wait, *words]

    def admin(self, *words, must_succeed=True):
        result = subprocess.run(self.admin_command(*words), capture_output=True, text=True)
        check(result.returncode == 0 or not must_succeed, f"{words}: {result.stdout}")
        return json.loads(result.stdout)

    def wait_until_healthy(self):
        def is_healthy():
            for machine in self.members:
                check(self.processes[machine].poll() is None, f"machine {machine} has exited")
            return self.admin("status", must_succeed=False).get("verdict") == "healthy"

        wait_until("the cluster is healthy", is_healthy)

    def leader(self):
        """Returns the machine that leads the first shard."""
        address = self.admin("status", must_succeed=False)["groups"][1]["leader"]
        return int(address.rpartition(":")[2]) - self.args.port

    def follower(self):
        leader = self.leader()
        return next(machine for machine in self.members if machine != leader)

    def database_bytes(self, machine):
        databases = self.disk(machine) / "data/raft/database"
        return used_bytes(databases / "groups") + used_bytes(databases / "shared")

    def wait_for_transfer(self, measure):
        """Returns in the middle of a transfer, of which `measure` returns the bytes so far."""
        total = self.args.rows * ROW_BYTES
        wait_until("a transfer runs", lambda: total / 10 < measure() < total * 0.8, interval=0.01)

    def memory_mib(self, machine, field):
        status = pathlib.Path(f"/proc/{self.processes[machine].pid}/status").read_text()
        return int(status.partition(field + ":")[2].split()[0]) // 1024

    def start_load(self):
        command = [self.program, "load", self.seeds(), self.args.rows, self.args.rate]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        self.processes.start("load", command, **pipes).stdout.readline()

    def stop_load(self):
        """Returns the totals of the acknowledged writes."""
        totals, _ = self.processes["load"].communicate(timeout=TIMEOUT_SECONDS)
        self.processes.stop("load")
        return json.loads(totals)

    def totals(self):
        return json.loads(subprocess.check_output([self.program, "totals", self.seeds()]))

    def report(self, step):
        line = f"{self.store}: {step} in {time.monotonic() - self.step_started:.1f} s"
        if "load" in self.processes:
            self.processes["load"].stdin.write("\n")
            load = json.loads(self.processes["load"].stdout.readline())
            line += "; {writes} writes, slowest {longest_ms} ms, {errors} rejected".format(**load)
        sizes = ", ".join(str(self.database_bytes(machine) // MIB) for machine in self.members)
        print(f"{line}; databases of {sizes} MiB", flush=True)
        self.step_started = time.monotonic()


def used_bytes(directory):
    # `du` continues if a file is deleted meanwhile.
    output = subprocess.run(["du", "-sk", directory], capture_output=True).stdout
    return 1024 * int((output or b"0").split()[0])


def back_up(cluster):
    backup = cluster.root / "backup"
    cluster.admin("cluster", "backup", backup)
    cluster.report("backed up")
    shutil.rmtree(backup)


def interrupt_backups(cluster):
    backup = cluster.root / "backup"
    cluster.processes.start("admin", cluster.admin_command("backup", backup))
    cluster.wait_for_transfer(lambda: used_bytes(backup))
    cluster.processes.stop("admin")
    logs = lambda: "".join(map(cluster.processes.log, cluster.members))
    wait_until("it is released", lambda: "backup was abandoned" in logs())
    cluster.wait_until_healthy()
    cluster.report("released the backup of a killed admin tool")

    for shard in backup.glob("*/shard-*/database"):
        shard.unlink()
    leader = cluster.leader()
    admin = cluster.processes.start("admin", cluster.admin_command("backup", backup))
    cluster.wait_for_transfer(lambda: used_bytes(backup))
    cluster.restart(leader)
    check(admin.wait(TIMEOUT_SECONDS) == 0, "a backup must outlast its sender")
    verify = [cluster.args.programs / "jraft-admin", "verify-backup", backup]
    subprocess.run(verify, check=True, capture_output=True)
    shutil.rmtree(backup)
    cluster.wait_until_healthy()
    cluster.report("backed up although the sender was killed")


def heal_wiped_machine(cluster, victim=None):
    roles = {"sender": cluster.leader(), "receiver": cluster.follower()}
    receiver = roles["receiver"]
    cluster.wipe(receiver)
    cluster.start(receiver)
    if victim:
        cluster.wait_for_transfer(lambda: cluster.database_bytes(receiver))
        cluster.restart(roles[victim])
    cluster.wait_until_healthy()
    cluster.report("healed a wiped machine" + (f", killing the {victim}," if victim else ""))


def catch_up_after_compaction(cluster):
    machine = cluster.follower()
    cluster.processes.stop(machine)
    # A member saves a checkpoint when it shuts down, and then compacts all but the retention.
    time.sleep(2 * 8 * MIB * cluster.args.shards / ROW_BYTES / cluster.args.rate)
    for other in set(cluster.members) - {machine}:
        cluster.processes.stop(other, how=signal.SIGTERM)
        cluster.start(other)
    time.sleep(5)
    cluster.start(machine)
    groups = lambda: str(cluster.admin("groups", must_succeed=False))
    wait_until("it receives a snapshot", lambda: "database is being replaced" in groups())
    cluster.wait_until_healthy()
    cluster.report("caught up after a compaction")


def drain(cluster):
    machine = cluster.leader()
    cluster.start(3)
    cluster.members.append(3)
    status = lambda: cluster.admin("status", must_succeed=False)
    wait_until("a machine has joined", lambda: len(status()["machines"]) == 4)
    cluster.admin("cluster", "drain", cluster.address(machine))
    check(cluster.processes[machine].wait(TIMEOUT_SECONDS) == 0, "a drained machine must exit")
    cluster.members.remove(machine)
    cluster.wait_until_healthy()
    cluster.report("drained the leader")


def restore(cluster, backup, expected):
    """Restores on the same disks, with an interruption."""
    for machine in cluster.members:
        cluster.wipe(machine)
    for machine in cluster.members:
        cluster.start(machine)
    cluster.processes.start("admin", cluster.admin_command("cluster", "restore", backup))
    cluster.wait_for_transfer(lambda: max(map(cluster.database_bytes, cluster.members)))
    cluster.processes.stop("admin")
    cluster.restart(max(cluster.members, key=cluster.database_bytes))
    cluster.admin("cluster", "restore", backup)
    cluster.wait_until_healthy()
    check(cluster.totals() == expected, "the restored rows differ")
    cluster.report("restored, killing the admin tool and the receiver,")


def restore_with_more_shards(cluster, backup, expected):
    for machine in cluster.members:
        cluster.wipe(machine)
    cluster.members = [0, 1, 2, 3]
    for machine in cluster.members:
        shutil.rmtree(cluster.disk(machine) / "data", ignore_errors=True)
        cluster.start(machine)
    shards = 4 * cluster.args.shards
    cluster.admin("cluster", "restore", backup, f"--shards={shards}")
    cluster.wait_until_healthy()
    check(cluster.totals() == expected, "the rows of the new shards differ")
    cluster.report(f"restored as {shards} shards on four machines")


def run_faults(cluster):
    percent = 100 * min(map(cluster.database_bytes, cluster.members)) / MIB / cluster.args.disk_mib
    check(percent >= 58, f"the data takes only {percent:.0f} % of a disk")
    back_up(cluster)
    interrupt_backups(cluster)
    for victim in [None, "sender", "receiver"]:
        heal_wiped_machine(cluster, victim)
    catch_up_after_compaction(cluster)
    drain(cluster)

    expected = cluster.stop_load()
    check(cluster.totals() == expected, "acknowledged writes are lost")
    cluster.admin("check-hash")
    backup = cluster.root / "backup"
    cluster.admin("backup", backup)
    cluster.report("compared the replicas")
    restore(cluster, backup, expected)
    restore_with_more_shards(cluster, backup, expected)


def run_measurements(cluster):
    time.sleep(5)
    cluster.report("wrote without a transfer")
    for _ in range(3):
        back_up(cluster)
    sender = cluster.leader()
    receiver = cluster.follower()
    before = [cluster.memory_mib(machine, "VmRSS") for machine in (sender, receiver)]
    pathlib.Path(f"/proc/{cluster.processes[sender].pid}/clear_refs").write_text("5")
    heal_wiped_machine(cluster)
    peaks = [cluster.memory_mib(machine, "VmHWM") for machine in (sender, receiver)]
    print(f"memory of the sender and the receiver: {before} MiB before, at most {peaks} MiB")


def run(args, store):
    with tempfile.TemporaryDirectory(prefix="jraft-transfers-") as root:
        root = pathlib.Path(root)
        try:
            with Processes(args.logs or root, f"{store}-") as processes:
                cluster = Cluster(args, store, root, processes)
                for machine in cluster.members:
                    cluster.start(machine)
                cluster.admin("cluster", "init", f"--shards={args.shards}")
                cluster.start_load()
                cluster.wait_until_healthy()
                cluster.report(f"inserted {args.rows} rows")
                (run_measurements if args.measure else run_faults)(cluster)
        finally:
            for disk in filter(pathlib.Path.is_mount, root.glob("disk*")):
                subprocess.run(["umount", "--lazy", disk], check=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", type=pathlib.Path, default="target/release")
    parser.add_argument("--logs", type=pathlib.Path, help="an empty directory that keeps the logs")
    parser.add_argument("--store", choices=["rows", "sqlite"], help="default: both")
    parser.add_argument("--disk-mib", type=int, default=1600, help="default: %(default)s")
    parser.add_argument("--rows", type=int, help="default: enough for 60 %% of a disk")
    parser.add_argument("--shards", type=int, default=1, help="default: %(default)s")
    parser.add_argument("--rate", type=int, default=1000, help="writes per second")
    parser.add_argument("--port", type=int, default=17400, help="the first of four ports")
    parser.add_argument("--measure", action="store_true", help="time transfers, without faults")
    args = parser.parse_args()
    args.rows = args.rows or int(0.6 * args.disk_mib * MIB / ROW_BYTES)
    for store in [args.store] if args.store else ["rows", "sqlite"]:
        run(args, store)
    print("PASS")


if __name__ == "__main__":
    main()

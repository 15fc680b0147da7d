#!/usr/bin/env python3
"""Repairs, backs up and moves the data of a group and of a cluster, while writes continue.

Each machine gets a tmpfs and a network namespace, so this needs root, and memory for four disks.
Random rows are overwritten throughout, and no acknowledged write may be lost. There are two runs:

spacious  The disks have room for a copy. No write may be rejected or take over a second while a
          backup hangs or is slow, and during a repair, a drain or an automatic replacement.
tight     The data takes 60 % of the disks. Repairs, backups and restores must still succeed,
          although senders, receivers and the admin tool are killed.

With `--measure`, the machines use the real disk, and only the repair and a backup are timed.
"""

import argparse
import contextlib
import itertools
import json
import os
import pathlib
import select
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
MAX_WRITE_MS = 1000
# The part of each disk that the data takes.
DATA_SHARES = {"spacious": 0.08, "tight": 0.6}
MACHINES = 4


def wait_until(description, condition, interval=0.25):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"FAIL: timed out waiting until {description}")
        time.sleep(interval)


def check(condition, description):
    if not condition:
        sys.exit(f"FAIL: {description}")


def shell(*command):
    subprocess.run([str(word) for word in command], check=True, stdout=subprocess.DEVNULL)


class Site:
    """Machines that are named by numbers, and one process that writes to them."""

    def __init__(self, args, run, root, processes):
        self.args = args
        self.name = " ".join(run)
        self.disks, self.layout, self.store = run
        self.is_cluster = self.layout == "cluster"
        self.root = root
        self.processes = processes
        self.program = [args.programs / "sharded-values"]
        if not self.is_cluster:
            self.program.append("--single-group")
        self.rows = args.rows or int(DATA_SHARES[self.disks] * args.disk_mib * MIB / ROW_BYTES)
        # With several shards, a transfer must not disturb those that it does not concern.
        default_shards = 2 if self.disks == "spacious" else 1
        self.shards = (args.shards or default_shards) if self.is_cluster else 1
        self.members = [0, 1, 2]
        self.step_started = time.monotonic()

    def address(self, machine):
        return f"10.0.0.{machine + 1}:8081"

    def seeds(self):
        return ",".join(map(self.address, self.members))

    def disk(self, machine):
        return self.root / f"disk{machine}"

    def start(self, machine, *options):
        disk = self.disk(machine)
        disk.mkdir(exist_ok=True)
        if not self.args.measure and not disk.is_mount():
            shell("mount", "-t", "tmpfs", "-o", f"size={self.args.disk_mib}m", "tmpfs", disk)
        # With the default sizes, the log would take a quarter of so small a disk.
        sizes = [f"--set={name}={8 * MIB}" for name in ["log_retention_bytes", "wal_segment_bytes"]]
        place = [f"--raft={self.address(machine)}", f"--data={disk / 'data'}", "--insecure"]
        command = [*self.program, self.store, *place, f"--seeds={self.seeds()}", *sizes, *options]
        self.processes.start(machine, ["nsenter", f"--net=/run/netns/m{machine}", *command])

    def restart(self, machine):
        self.processes.stop(machine)
        self.start(machine)

    def wipe(self, machine, how=signal.SIGKILL):
        self.processes.stop(machine, how=how)
        shutil.rmtree(self.disk(machine) / "data")

    def admin_command(self, *words):
        wait = [] if "status" in words else [f"--wait={TIMEOUT_SECONDS}"]
        return [self.args.programs / "jraft-admin", self.seeds(), "--json", *wait, *words]

    def admin(self, *words, must_succeed=True):
        result = subprocess.run(self.admin_command(*words), capture_output=True, text=True)
        check(result.returncode == 0 or not must_succeed, f"{words}: {result.stdout}{result.stderr}")
        return json.loads(result.stdout)

    def status(self):
        return self.admin("status", must_succeed=False)

    def groups(self):
        """Returns the status of each shard, or of the only group."""
        return self.status()["cluster"]["groups"][1:] if self.is_cluster else self.status()["groups"]

    def transfers(self):
        return [transfer for group in self.groups() for transfer in group["transfers"]]

    def wait_until_healthy(self):
        def is_healthy():
            for machine in self.members:
                check(self.processes[machine].poll() is None, f"machine {machine} has exited")
            return self.status().get("verdict") == "healthy"

        wait_until("the status is healthy", is_healthy)

    def leader(self):
        """Returns the machine that leads the first shard."""
        return self.machine_at(self.groups()[0]["leader"])

    def machine_at(self, address):
        return list(map(self.address, range(MACHINES))).index(address)

    def follower(self):
        leader = self.leader()
        return next(machine for machine in self.members if machine != leader)

    def database_dir(self, machine):
        return self.disk(machine) / ("data/raft/database" if self.is_cluster else "data/database")

    def database_bytes(self, machine):
        return sum(used_bytes(self.database_dir(machine) / name) for name in ["groups", "shared"])

    def has_spill_file(self, machine):
        """Returns whether such a file has a name, or takes space without one."""
        names = list(self.database_dir(machine).glob("jraft-spill/*"))
        descriptors = pathlib.Path(f"/proc/{self.processes[machine].pid}/fd").iterdir()
        return bool(names) or any("jraft-spill/" in os.path.realpath(path) for path in descriptors)

    def wait_for_transfer(self, measure):
        """Returns in the middle of a transfer, of which `measure` returns the bytes so far."""
        total = self.rows * ROW_BYTES
        wait_until("a transfer runs", lambda: total / 10 < measure() < total * 0.8, interval=0.01)

    def memory_mib(self, machine, field):
        status = pathlib.Path(f"/proc/{self.processes[machine].pid}/status").read_text()
        return int(status.partition(field + ":")[2].split()[0]) // 1024

    def start_load(self):
        command = [*self.program, "load", self.seeds(), self.rows, self.args.rate]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
        self.processes.start("load", command, **pipes).stdout.readline()

    def stop_load(self):
        """Returns the totals of the acknowledged writes."""
        totals, _ = self.processes["load"].communicate(timeout=TIMEOUT_SECONDS)
        self.processes.stop("load")
        return json.loads(totals)

    def totals(self):
        return json.loads(subprocess.check_output([*self.program, "totals", self.seeds()]))

    def take_statistics(self):
        """Waits for the pending writes, and returns the figures since the last call."""
        self.processes["load"].stdin.write("\n")
        output = self.processes["load"].stdout
        check(select.select([output], [], [], TIMEOUT_SECONDS)[0], "a write is never acknowledged")
        return json.loads(output.readline())

    def report(self, step, may_reject=True, may_delay=True):
        """Prints what the writes have experienced since the last call, and checks it."""
        line = f"{self.name}: {step} in {time.monotonic() - self.step_started:.1f} s"
        if "load" in self.processes:
            load = self.take_statistics()
            line += "; {writes} writes, slowest {longest_ms} ms, {errors} rejected".format(**load)
            check(may_reject or load["errors"] == 0, f"{line}: {load['last_error']}")
            check(may_delay or (load["writes"] > 0 and load["longest_ms"] <= MAX_WRITE_MS), line)
        sizes = ", ".join(str(self.database_bytes(machine) // MIB) for machine in self.members)
        free = min(shutil.disk_usage(self.disk(machine)).free for machine in self.members) // MIB
        print(f"{line}; databases of {sizes} MiB, at least {free} MiB free", flush=True)
        self.step_started = time.monotonic()

    def report_undisturbed(self, step):
        self.report(step, may_reject=False, may_delay=False)


class Volume:
    """A file system for backups, whose writes hang while it is frozen."""

    def __init__(self, site):
        self.site = site
        self.path = site.root / "volume"
        self.backup = self.path / "backup"
        self.image = site.root / "volume.img"

    def __enter__(self):
        self.path.mkdir(exist_ok=True)
        shell("mkfs.ext4", "-q", self.image, f"{self.site.args.disk_mib}m")
        shell("mount", "-o", "loop", self.image, self.path)
        return self

    def __exit__(self, *_):
        if "admin" in self.site.processes:
            self.site.processes.stop("admin")
        shell("umount", self.path)
        self.image.unlink()

    def start_backup(self):
        """Returns once the first bytes have been written."""
        command = self.site.admin_command("backup", self.backup)
        self.admin = self.site.processes.start("admin", command, stdout=subprocess.PIPE, text=True)
        wait_until("a backup runs", lambda: used_bytes(self.backup) > MIB, interval=0.002)

    @contextlib.contextmanager
    def frozen(self):
        shell("fsfreeze", "--freeze", self.path)
        try:
            yield
        finally:
            shell("fsfreeze", "--unfreeze", self.path)

    def error(self):
        """Waits for the backup to fail, and returns its message."""
        output, _ = self.admin.communicate(timeout=TIMEOUT_SECONDS)
        check(self.admin.returncode != 0, f"the backup has succeeded: {output}")
        return json.loads(output)["message"]


def create_network():
    """Connects a namespace for each machine to a bridge. All of it ends with this process."""
    shell("mount", "-t", "tmpfs", "tmpfs", "/run")
    shell("ip", "link", "add", "switch", "up", "type", "bridge")
    shell("ip", "address", "add", "10.0.0.100/24", "dev", "switch")
    for machine in range(MACHINES):
        name = f"m{machine}"
        shell("ip", "netns", "add", name)
        shell("ip", "link", "add", name, "up", "type", "veth", "peer", "eth0", "netns", name)
        shell("ip", "-n", name, "address", "add", f"10.0.0.{machine + 1}/24", "dev", "eth0")
        for device in ["lo", "eth0"]:
            shell("ip", "-n", name, "link", "set", device, "up")
        set_connected(machine, True)


def set_connected(machine, is_connected):
    shell("ip", "link", "set", f"m{machine}", *(["master", "switch"] if is_connected else ["nomaster"]))


def used_bytes(directory):
    # `du` continues if a file is deleted meanwhile.
    output = subprocess.run(["du", "-sk", directory], capture_output=True).stdout
    return 1024 * int((output or b"0").split()[0])


def back_up(site):
    backup = site.root / "backup"
    site.admin("backup", backup)
    site.report("backed up", may_reject=False)
    shutil.rmtree(backup)


def wait_until_released(site):
    wait_until("the transfers have ended", lambda: not site.transfers())
    wait_until("no spill file is left", lambda: not any(map(site.has_spill_file, site.members)))


def hang_backup(site):
    with Volume(site) as volume:
        volume.start_backup()
        with volume.frozen():
            check(site.transfers()[0]["kind"] == "backup", "the status must list the backup")
            wait_until_released(site)
        error = volume.error()
    has_room = site.disks == "spacious"
    check("has not returned" in error or (not has_room and "clients need" in error), error)
    site.report(f"failed a backup that hung ({error})", may_reject=False, may_delay=not has_room)


def slow_down_backup(site):
    with Volume(site) as volume:
        volume.start_backup()
        for _ in range(3):
            with volume.frozen():
                time.sleep(8)
        check(volume.admin.wait(TIMEOUT_SECONDS) == 0, "a slow backup must succeed")
        shell(site.args.programs / "jraft-admin", "verify-backup", volume.backup)
    wait_until_released(site)
    site.report_undisturbed("backed up to a slow volume")


def wait_for_spill(site):
    """Returns the machine on which a backup has started to spill."""
    spilled = lambda: [transfer for transfer in site.transfers() if transfer["spilled_bytes"]]
    wait_until("the export spills", spilled)
    sender = site.machine_at(spilled()[0]["from"])
    check(site.has_spill_file(sender), "the spill file must be visible to this script")
    return sender


def break_spilled_exports(site):
    with Volume(site) as volume:
        volume.start_backup()
        with volume.frozen():
            sender = wait_for_spill(site)
            site.restart(sender)
            site.wait_until_healthy()
            check(not site.has_spill_file(sender), "a crash has left a spill file")
        check(volume.admin.wait(TIMEOUT_SECONDS) == 0, "a backup must outlast its sender")
    wait_until_released(site)
    site.report("backed up although a sender was killed after it had spilled")

    with Volume(site) as volume:
        volume.start_backup()
        with volume.frozen():
            sender = wait_for_spill(site)
            filler = site.disk(sender) / "filler"
            subprocess.run(["dd", "if=/dev/zero", f"of={filler}", "bs=4M"], capture_output=True)
            wait_until("the spill file is freed", lambda: not site.has_spill_file(sender))
            filler.unlink()
        error = volume.error()
    check("clients need" in error, error)
    site.wait_until_healthy()
    site.report("freed the spill file on a full disk")


def repair_undisturbed(site):
    receiver = site.follower()
    site.wipe(receiver, how=signal.SIGTERM)
    site.start(receiver)
    site.wait_until_healthy()
    site.report_undisturbed("healed a wiped machine")


def repair_with_cuts(site):
    """Each transfer needs 40 s, and the receiver is cut off for 6 s in every 30."""
    receiver = site.follower()
    site.wipe(receiver, how=signal.SIGTERM)
    site.start(receiver, f"--set=snapshot_bytes_per_sec={site.rows * 900 // site.shards // 40}")
    wait_until("the repair starts", site.transfers)
    started = time.monotonic()
    for cuts in itertools.count():
        while time.monotonic() < started + 30 * cuts + 5 and site.transfers():
            time.sleep(0.5)
        transfers = site.transfers()
        if not transfers:
            break
        check(not any(transfer["restarts"] for transfer in transfers), f"it restarts: {transfers}")
        set_connected(receiver, False)
        time.sleep(6)
        set_connected(receiver, True)
    check(cuts >= 2, f"the repair has ended after {cuts} cuts")
    site.wait_until_healthy()
    site.report(f"healed a machine that was cut off {cuts} times", may_reject=False)
    site.processes.stop(receiver, how=signal.SIGTERM)
    site.start(receiver)
    site.wait_until_healthy()
    site.report("restarted it")


def interrupt_backups(site):
    backup = site.root / "backup"
    site.processes.start("admin", site.admin_command("backup", backup))
    site.wait_for_transfer(lambda: used_bytes(backup))
    site.processes.stop("admin")
    logs = lambda: "".join(map(site.processes.log, site.members))
    wait_until("it is released", lambda: "backup was abandoned" in logs())
    site.wait_until_healthy()
    site.report("released the backup of a killed admin tool")

    for shard in backup.rglob("database"):
        shard.unlink()
    leader = site.leader()
    admin = site.processes.start("admin", site.admin_command("backup", backup))
    site.wait_for_transfer(lambda: used_bytes(backup))
    site.restart(leader)
    check(admin.wait(TIMEOUT_SECONDS) == 0, "a backup must outlast its sender")
    shell(site.args.programs / "jraft-admin", "verify-backup", backup)
    shutil.rmtree(backup)
    site.wait_until_healthy()
    site.report("backed up although the sender was killed")


def heal_wiped_machine(site, victim=None):
    roles = {"sender": site.leader(), "receiver": site.follower()}
    receiver = roles["receiver"]
    site.wipe(receiver)
    site.start(receiver)
    if victim:
        site.wait_for_transfer(lambda: site.database_bytes(receiver))
        site.restart(roles[victim])
    site.wait_until_healthy()
    site.report("healed a wiped machine" + (f", killing the {victim}," if victim else ""))


def catch_up_after_compaction(site):
    machine = site.follower()
    site.processes.stop(machine)
    # A member saves a checkpoint when it shuts down, and then compacts all but the retention.
    time.sleep(2 * 8 * MIB * site.shards / ROW_BYTES / site.args.rate)
    for other in set(site.members) - {machine}:
        site.processes.stop(other, how=signal.SIGTERM)
        site.start(other)
    time.sleep(5)
    site.report("compacted the log")
    site.start(machine, f"--set=snapshot_bytes_per_sec={site.rows * ROW_BYTES // 5}")
    sent_bytes = lambda: sum(transfer["sent_bytes"] for transfer in site.transfers())
    wait_until("it receives a snapshot", lambda: sent_bytes() > 8 * MIB)
    is_replaced = "database is being replaced" in str(site.admin("groups", must_succeed=False))
    is_tight = site.disks == "tight"
    check(is_replaced == is_tight, "it must keep its old database exactly if both fit")
    site.wait_until_healthy()
    site.report("caught up after a compaction", may_reject=is_tight, may_delay=is_tight)


def add_machine(site):
    (machine,) = set(range(MACHINES)) - set(site.members)
    shutil.rmtree(site.disk(machine) / "data", ignore_errors=True)
    site.start(machine)
    site.members.append(machine)
    if site.is_cluster:
        wait_until("a machine has joined", lambda: len(site.status()["processes"]) == MACHINES)
    else:
        voters = lambda: [row for row in site.groups()[0]["members"] if row["kind"] == "voter"]
        wait_until("a member has joined", lambda: len(voters()) == MACHINES)


def refuse_drain_without_room(site, machine):
    filler = site.disk(site.members[-1]) / "filler"
    shell("fallocate", f"--length={site.args.disk_mib // 3}M", filler)
    wait_until("the status warns", lambda: "lack of space" in str(site.status()["warnings"]))
    refusal = site.admin("cluster", "drain", site.address(machine), must_succeed=False)
    check("would leave no room" in refusal.get("message", ""), f"the drain has started: {refusal}")
    filler.unlink()
    wait_until("the warning ends", lambda: "lack of space" not in str(site.status()["warnings"]))
    site.report(f"refused a drain ({refusal['message']})", may_reject=False)


def drain(site):
    machine = site.leader()
    add_machine(site)
    if site.is_cluster:
        if site.disks == "tight":
            refuse_drain_without_room(site, machine)
        site.admin("cluster", "drain", site.address(machine))
        check(site.processes[machine].wait(TIMEOUT_SECONDS) == 0, "a drained machine must exit")
    else:
        site.admin("--group=values", "remove", site.address(machine))
    site.processes.stop(machine, how=signal.SIGTERM)
    site.members.remove(machine)
    site.wait_until_healthy()
    is_tight = site.disks == "tight"
    site.report("replaced the leader", may_reject=is_tight, may_delay=is_tight)


def replace_automatically(site):
    add_machine(site)
    wait_until("the shards are balanced", lambda: site.status()["cluster"]["is_balanced"])
    site.admin("cluster", "replace-after", "10s")
    machine = site.follower()
    while site.address(machine) not in site.groups()[0]["replicas"]:
        machine = site.members[site.members.index(machine) - 1]
    site.processes.stop(machine, how=signal.SIGTERM)
    site.members.remove(machine)
    hosts = lambda group: group["replicas"] + group["leaving"]
    is_replaced = lambda: all(site.address(machine) not in hosts(group) for group in site.groups())
    wait_until("its replicas are rebuilt", is_replaced)
    site.admin("cluster", "drain", site.address(machine))
    site.wait_until_healthy()
    site.report_undisturbed("rebuilt the replicas of a stopped machine")


def restore(site, backup, expected):
    """Restores on the same disks, with an interruption."""
    for machine in site.members:
        site.wipe(machine)
    for machine in site.members:
        site.start(machine)
    site.processes.start("admin", site.admin_command("cluster", "restore", backup))
    site.wait_for_transfer(lambda: max(map(site.database_bytes, site.members)))
    site.processes.stop("admin")
    site.restart(max(site.members, key=site.database_bytes))
    site.admin("cluster", "restore", backup)
    site.wait_until_healthy()
    check(site.totals() == expected, "the restored rows differ")
    site.report("restored, killing the admin tool and the receiver,")


def restore_with_more_shards(site, backup, expected):
    for machine in site.members:
        site.wipe(machine)
    site.members = [0, 1, 2, 3]
    for machine in site.members:
        shutil.rmtree(site.disk(machine) / "data", ignore_errors=True)
        site.start(machine)
    shards = 4 * site.shards
    site.admin("cluster", "restore", backup, f"--shards={shards}")
    site.wait_until_healthy()
    check(site.totals() == expected, "the rows of the new shards differ")
    site.report(f"restored as {shards} shards on four machines")


def compare_rows(site):
    """Ends the load, and returns the totals of its writes."""
    expected = site.stop_load()
    check(site.totals() == expected, "acknowledged writes are lost")
    site.admin("check-hash")
    site.report("compared the replicas")
    return expected


def run_spacious(site):
    hang_backup(site)
    slow_down_backup(site)
    break_spilled_exports(site)
    repair_undisturbed(site)
    repair_with_cuts(site)
    catch_up_after_compaction(site)
    drain(site)
    if site.is_cluster:
        replace_automatically(site)
    compare_rows(site)


def run_tight(site):
    percent = 100 * min(map(site.database_bytes, site.members)) / MIB / site.args.disk_mib
    check(percent >= 58, f"the data takes only {percent:.0f} % of a disk")
    back_up(site)
    hang_backup(site)
    # The stores release space every two seconds.
    time.sleep(5)
    back_up(site)
    interrupt_backups(site)
    for victim in [None, "sender", "receiver"]:
        heal_wiped_machine(site, victim)
    catch_up_after_compaction(site)
    drain(site)
    expected = compare_rows(site)
    if site.is_cluster:
        backup = site.root / "backup"
        site.admin("backup", backup)
        restore(site, backup, expected)
        restore_with_more_shards(site, backup, expected)


def run_measurements(site):
    time.sleep(5)
    site.report("wrote without a transfer")
    for _ in range(3):
        back_up(site)
    sender = site.leader()
    receiver = site.follower()
    before = [site.memory_mib(machine, "VmRSS") for machine in (sender, receiver)]
    pathlib.Path(f"/proc/{site.processes[sender].pid}/clear_refs").write_text("5")
    heal_wiped_machine(site)
    peaks = [site.memory_mib(machine, "VmHWM") for machine in (sender, receiver)]
    print(f"memory of the sender and the receiver: {before} MiB before, at most {peaks} MiB")


def execute(args, run):
    with tempfile.TemporaryDirectory(prefix="jraft-transfers-") as root:
        root = pathlib.Path(root)
        try:
            with Processes(args.logs or root, "-".join(run) + "-") as processes:
                site = Site(args, run, root, processes)
                for machine in site.members:
                    site.start(machine)
                site.admin(*(["cluster", "init", f"--shards={site.shards}"] if site.is_cluster else ["init"]))
                site.start_load()
                site.wait_until_healthy()
                site.report(f"inserted {site.rows} rows")
                steps = {"spacious": run_spacious, "tight": run_tight}[site.disks]
                (run_measurements if args.measure else steps)(site)
        finally:
            for disk in filter(pathlib.Path.is_mount, root.glob("disk*")):
                shell("umount", "--lazy", disk)


def main():
    choices = {"disks": list(DATA_SHARES), "layout": ["group", "cluster"], "store": ["rows", "sqlite"]}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--programs", type=pathlib.Path, default="target/release")
    parser.add_argument("--logs", type=pathlib.Path, help="an empty directory that keeps the logs")
    for name, values in choices.items():
        parser.add_argument(f"--{name}", choices=values, help="default: both")
    parser.add_argument("--disk-mib", type=int, default=1600, help="default: %(default)s")
    parser.add_argument("--rows", type=int, help="default: depends on --disks")
    parser.add_argument("--shards", type=int, help="default: 2 if spacious, otherwise 1")
    parser.add_argument("--rate", type=int, default=1000, help="writes per second")
    parser.add_argument("--measure", action="store_true", help="time transfers, without faults")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not args.isolated:
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv, "--isolated"])

    create_network()
    selected = [[vars(args)[name]] if vars(args)[name] else all for name, all in choices.items()]
    for run in itertools.product(*selected):
        execute(args, run)
    print("PASS")


if __name__ == "__main__":
    main()

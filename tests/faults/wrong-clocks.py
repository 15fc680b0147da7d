#!/usr/bin/env python3
"""Checks the locks of the `locks` example while wall clocks are wrong and members restart.

Starts three members. Each round makes one or two wall clocks wrong by up to a year, and then
restarts the members one by one, waiting for /readyz. Meanwhile, clients compete for a 5 s lock.
Passes if the lock is never granted again within 4.9 s of the previous holder's request, and always
expires. It should be granted within 10 s of the previous grant or the last stop of a member, because
a new leader extends the lock. A busy machine can miss that bound, so only --timing enforces it.

Uses loopback only, and needs libfaketime but not root. Build the example first:
cargo build --release -p jraft-example -p jraft-admin --bins --example locks
"""

import argparse
import email.utils
import glob
import http.client
import itertools
import os
import pathlib
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time

sys.dont_write_bytecode = True
sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "support"))
from processes import Processes

HOST = "127.0.0.1"
MEMBERS = range(3)
YEAR = 365 * 24 * 3600
TTL, MIN_HELD, MAX_HELD = 5, 4.9, 10


def parse_arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    release = pathlib.Path(__file__).resolve().parents[2] / "target/release"
    parser.add_argument("--programs", type=pathlib.Path, default=release,
                        help="directory that has jraft-admin and examples/locks (default: target/release)")
    parser.add_argument("--rounds", type=int, default=12, help="rolling restarts (default: 12)")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="default: random")
    parser.add_argument("--logs", type=pathlib.Path, help="keep the members' output in this directory")
    parser.add_argument("--timing", action="store_true", help="also fail if the bound of 10 s is missed")
    parser.add_argument("--first-port", type=int, default=19291, help="first of six ports (default: 19291)")
    return parser.parse_args()


def find_libfaketime():
    patterns = ["/usr/lib/*/faketime", "/usr/lib*/faketime", "/usr/local/lib/faketime"]
    paths = [path for pattern in patterns for path in glob.glob(f"{pattern}/libfaketimeMT.so.1")]
    return paths[0] if paths else sys.exit("libfaketime is missing; on Debian: apt-get install libfaketime")


def wait_until(condition, description):
    deadline = time.monotonic() + 60
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"FAIL: timed out waiting until {description}")
        time.sleep(0.02)


class Group:
    def __init__(self, args, directory):
        self.args, self.directory = args, directory
        log_dir = args.logs or directory
        log_dir.mkdir(parents=True, exist_ok=True)
        self.processes = Processes(log_dir, log_prefix="wrong-clocks-")

    def start(self, member):
        addresses = [f"{HOST}:{self.args.first_port + 3 + other}" for other in MEMBERS]
        command = [self.args.programs / "examples/locks",
                   "--http", f"{HOST}:{self.args.first_port + member}", "--raft", addresses[member],
                   "--seeds", ",".join(addresses), "--data", self.directory / f"data{member}"]
        environment = dict(os.environ, LD_PRELOAD=find_libfaketime(), FAKETIME_DONT_FAKE_MONOTONIC="1",
                           FAKETIME_TIMESTAMP_FILE=str(self.directory / f"skew{member}"),
                           FAKETIME_CACHE_DURATION="1")
        self.processes.start(member, command, env=environment)

    def request(self, member, method, path):
        """Returns the response, or None if there is none."""
        connection = http.client.HTTPConnection(HOST, self.args.first_port + member, timeout=10)
        try:
            connection.request(method, path)
            response = connection.getresponse()
            response.text = response.read().decode()
            return response
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()

    def wait_until_ready(self, member):
        wait_until(lambda: getattr(self.request(member, "GET", "/readyz"), "status", 0) == 200,
                   f"member {member} is ready")

    def set_skew(self, member, seconds):
        # Replace the file atomically, because the member may be reading it.
        (self.directory / "skew").write_text(f"{seconds:+d}\n")
        (self.directory / "skew").replace(self.directory / f"skew{member}")

    def has_skew(self, member, seconds):
        """Checks the member's wall clock through the Date header, to prove that the fault works."""
        response = self.request(member, "GET", "/readyz")
        date = response and email.utils.parsedate_to_datetime(response.getheader("Date"))
        return bool(date) and abs(date.timestamp() - time.time() - seconds) < 5


def compete(group, grants, done):
    """Acquires the lock for one new owner after another, and records (requested at, granted at)."""
    owner, requested_at = 0, None
    for member in itertools.cycle(MEMBERS):
        if done.wait(0.02):
            return
        # A request that got no definite response may have acquired the lock.
        requested_at = requested_at or time.monotonic()
        response = group.request(member, "PUT", f"/locks/printer/owner{owner}/{TTL}")
        if response and response.status == 200:
            grants.append((requested_at, time.monotonic()))
            owner, requested_at = owner + 1, None
        elif response and response.text.startswith("held by"):
            requested_at = None


def run_round(group, rng, number, stop_times):
    # The first four rounds use the extremes: one or two clocks, a year ahead or behind.
    sign = 1 if number % 2 else -1
    size = YEAR if number < 4 else rng.choice([60, 3600, 24 * 3600, rng.randrange(YEAR)])
    wrong = rng.sample(MEMBERS, 1 + number // 2 % 2)
    skews = [sign * size if member in wrong else 0 for member in MEMBERS]
    if number >= 4 and len(wrong) == 2 and rng.random() < 0.3:
        skews[wrong[0]] *= -1
    print(f"round {number + 1}: wall clocks are wrong by {skews} s", flush=True)
    for member in MEMBERS:
        group.set_skew(member, skews[member])
    time.sleep(2)  # libfaketime caches the skew for 1 s
    for member in rng.sample(MEMBERS, len(MEMBERS)):
        group.processes.stop(member, how=rng.choice([signal.SIGTERM, signal.SIGKILL]))
        stop_times.append(time.monotonic())
        time.sleep(rng.choice([0, 1, 6]))
        group.start(member)
        group.wait_until_ready(member)
        # Only a new process can be checked, because the cached Date header never moves back.
        wait_until(lambda: group.has_skew(member, skews[member]), f"member {member} has its skew")


def run(group, args):
    """Returns the grants, and the times at which members were stopped."""
    stop_times = []
    rng, grants, done = random.Random(args.seed), [], threading.Event()
    for member in MEMBERS:
        group.set_skew(member, 0)
        group.start(member)
    for member in MEMBERS:
        wait_until(lambda: group.request(member, "GET", "/readyz"), f"member {member} listens")
    seed = f"{HOST}:{args.first_port + 3}"
    subprocess.run([args.programs / "jraft-admin", seed, "init"], check=True)
    for member in MEMBERS:
        group.wait_until_ready(member)
    threading.Thread(target=compete, args=(group, grants, done), daemon=True).start()
    wait_until(lambda: grants, "the lock is granted")
    for number in range(args.rounds):
        run_round(group, rng, number, stop_times)
    count = len(grants)
    wait_until(lambda: len(grants) > count, "the last lock has expired")
    done.set()
    return grants, stop_times


def main():
    args = parse_arguments()
    print(f"seed {args.seed}")
    with tempfile.TemporaryDirectory() as directory:
        group = Group(args, pathlib.Path(directory))
        with group.processes:
            grants, stop_times = run(group, args)
    pairs = list(zip(grants, grants[1:]))
    shortest = min(granted_at - previous[0] for previous, (_, granted_at) in pairs)
    renewals = stop_times + [granted_at for _, granted_at in grants]
    longest = max(granted_at - max(at for at in renewals if at < granted_at) for _, granted_at in grants[1:])
    has_missed_bound = longest > MAX_HELD
    has_passed = shortest >= MIN_HELD and not (args.timing and has_missed_bound)
    details = "; missed bounds: 1" if has_missed_bound else ""
    if has_missed_bound and not args.timing:
        details += " (enforced only with --timing)"
    print(f"{'PASS' if has_passed else 'FAIL'}: {3 * args.rounds} restarts, {len(grants)} grants; the lock was "
          f"granted again at least {shortest:.3f} s after the previous request, "
          f"and at most {longest:.3f} s after the previous grant or stop{details}")
    return 0 if has_passed else 1


if __name__ == "__main__":
    sys.exit(main())

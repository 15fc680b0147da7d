#!/usr/bin/env python3
"""Opens the status page of real clusters in Chromium, checks it, and saves screenshots.

It needs Playwright, Linux, and ports 25000 to 25299 on loopback.
"""
import argparse
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from playwright.sync_api import Error, expect, sync_playwright

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parent / "support"))
from processes import Processes

SEED = "127.0.0.1:25000"
URL = "http://127.0.0.1:25100/"
SCREENS = {"desktop": (1280, "light"), "phone": (390, "dark")}


class Cluster:
    """Machines of jraft-kv or of the bank, and a browser tab with the page of the first."""

    def __init__(self, args, processes, directory, page):
        self.args, self.processes, self.directory, self.page = args, processes, directory, page

    def start(self, *machines, options=()):
        for machine in machines:
            self.processes.start(machine, [
                self.args.programs / "jraft-kv", "serve", f"--data={self.directory}/{machine}",
                f"--raft=127.0.0.1:{25000 + machine}", f"--status=127.0.0.1:{25100 + machine}",
                f"--listen=127.0.0.1:{25200 + machine}", f"--seeds={SEED}",
                f"--zone=eu-{'abc'[machine % 3]}", *options])

    def start_bank(self, *machines):
        for machine in machines:
            self.processes.start(machine, [
                self.args.programs / "examples/sharded_bank", "serve", f"--seeds={SEED}",
                f"--data={self.directory}/{machine}", f"--raft=127.0.0.1:{25000 + machine}",
                f"--status=127.0.0.1:{25100 + machine}"])

    def admin(self, line, *arguments):
        command = [self.args.programs / "jraft-admin", SEED, *line.split(), *arguments]
        subprocess.run(command, check=True, capture_output=True, timeout=600)

    def fill(self, mib):
        value = b"x" * (64 << 10)
        with socket.create_connection(("127.0.0.1", 25200)) as client, client.makefile("rb") as replies:
            for key in range(16 * mib):
                client.sendall(b"*3\r\n$3\r\nSET\r\n$6\r\n%06d\r\n$65536\r\n%s\r\n" % (key, value))
                assert replies.readline() == b"+OK\r\n"

    def open(self):
        """Loads the page once. From then on, it must update itself."""
        deadline = time.monotonic() + 60
        while True:
            try:
                return self.page.goto(URL)
            except Error:
                assert time.monotonic() < deadline, "the status port does not open"
                time.sleep(0.2)

    def expect(self, selector, text):
        expect(self.page.locator(selector)).to_contain_text(text)

    def expect_count(self, selector, count):
        expect(self.page.locator(selector)).to_have_count(count)

    def screenshot(self, name):
        for screen, (width, scheme) in SCREENS.items():
            self.page.set_viewport_size({"width": width, "height": 600})
            self.page.emulate_media(color_scheme=scheme)
            self.page.screenshot(path=self.args.out / f"{name}-{screen}.png", full_page=True)
            needed = self.page.evaluate("document.documentElement.scrollWidth")
            assert needed <= width, f"{name} needs {needed} pixels on a {screen}"


def one_shard(cluster):
    cluster.start(0, 1, 2)
    cluster.open()
    cluster.expect("#summary", "The cluster has not been created. 3 of 3 machines respond.")
    cluster.expect("#problems", "cluster init")
    cluster.screenshot("before-init")

    cluster.admin("cluster init --shards=1")
    cluster.expect("#summary", "Healthy. The shard serves.")
    cluster.expect("#machines", "MiB")
    cluster.screenshot("one-shard")
    cluster.page.click("a.shard")
    cluster.expect_count("table[aria-label=Members] tbody th", 3)
    cluster.screenshot("replicas")

    cluster.open()
    cluster.processes.stop(0)
    cluster.expect("#age", "not responding")
    cluster.screenshot("stale")


def outage(cluster):
    cluster.start(0, 1, 2, 3, 4, 5)
    cluster.admin("cluster init --shards=32 --machines=6")
    cluster.open()
    cluster.expect_count("a.shard.healthy", 32)
    cluster.processes.stop(4)
    cluster.expect("#summary", "At risk.")
    cluster.processes[5].send_signal(signal.SIGSTOP)
    cluster.expect("#summary", "Unavailable.")
    cluster.expect("#problems", "127.0.0.1:25004, 127.0.0.1:25005 are down")
    cluster.expect("#events", "127.0.0.1:25005 is unreachable")
    cluster.expect_count("#problems li", 2)
    cluster.expect("#machines", "down for")
    cluster.screenshot("outage")

    cluster.processes[5].send_signal(signal.SIGCONT)
    cluster.start(4)
    cluster.expect("#summary", "Healthy.")
    cluster.expect("#events", "127.0.0.1:25004 has returned")


def transfers(cluster):
    cluster.start(0, 1, 2)
    cluster.admin("cluster init --shards=4")
    cluster.open()
    cluster.expect_count("a.shard.healthy", 4)
    cluster.fill(mib=64)
    cluster.processes.stop(2)
    shutil.rmtree(f"{cluster.directory}/2")
    cluster.start(2, options=["--set=snapshot_bytes_per_sec=1000000"])
    cluster.expect("#transfers", re.compile(r"repair.*[5-9]\.\d MiB of \d+ MiB"))
    cluster.screenshot("transfers")


def many_shards(cluster):
    cluster.start(0, 1, 2)
    cluster.admin("cluster init --shards=1024")
    cluster.open()
    cluster.expect_count("a.shard.healthy", 1024)
    cluster.start(3)
    cluster.expect("#moves", "127.0.0.1:25003")
    cluster.screenshot("many-shards")


def slow_calls(cluster):
    cluster.start_bank(0, 1, 2)
    cluster.admin("cluster init --shards=2")
    cluster.open()
    name = "[<script>alert(1)</script>]"
    count = f"WITH RECURSIVE {name}(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM {name} LIMIT 1234567)"
    cluster.admin("-g 0 sql", f"{count} SELECT max(n) FROM {name}")
    cluster.expect("#slow-calls", f"{name} LIMIT ?")
    cluster.expect_count("main script", 0)
    cluster.expect("#totals", "Database")
    cluster.screenshot("slow-calls")

    cluster.page.click("a.shard")
    cluster.processes.stop(2)
    cluster.expect("#problems", "127.0.0.1:25002 is down")
    cluster.expect("#slow-calls", name)
    cluster.screenshot("member-down")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--programs", metavar="DIR", type=Path, required=True,
                        help="contains jraft-kv, jraft-admin and examples/sharded_bank")
    parser.add_argument("--out", metavar="DIR", type=Path, required=True,
                        help="receives the screenshots and the logs")
    args = parser.parse_args()
    args.out.mkdir(parents=True, exist_ok=True)
    expect.set_options(timeout=120_000)
    with sync_playwright() as playwright:
        program = shutil.which("chromium") or shutil.which("google-chrome")
        browser = playwright.chromium.launch(executable_path=program, args=["--no-proxy-server"])
        for scenario in one_shard, outage, slow_calls, transfers, many_shards:
            name, page, messages = scenario.__name__, browser.new_page(), []
            page.on("pageerror", lambda error: messages.append(str(error)))
            page.on("console", lambda message: messages.append(message.text))
            with tempfile.TemporaryDirectory() as data, Processes(args.out, f"{name}-") as processes:
                scenario(Cluster(args, processes, data, page))
                page.close()
            errors = [message for message in messages if "net::ERR_" not in message]
            assert not errors, errors
            print(f"{name}: passed", file=sys.stderr)


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Fills the disks of a jraft-kv cluster, and checks that deleted data is freed.

Each of three machines gets a tmpfs of 600 MiB, so this needs root. No process may exit. While the
disks are full, reads and deletions must work, and writes must resume within a minute afterwards.
"""

import contextlib
import itertools
import os
import time

from cluster import Cluster, Connection, ErrorReply, Failure
from cluster import argument_parser, check_call, log, run_main

VALUE = os.urandom(30_000)


class SmallDisks(Cluster):
    def start(self, index):
        if not (disk := self.directory / str(index)).is_mount():
            check_call(["mount", "-t", "tmpfs", "-o", "size=600m", "tmpfs", disk])
        super().start(index)

    def __exit__(self, *error):
        for disk in filter(os.path.ismount, self.directory.iterdir()):
            check_call(["umount", "--lazy", disk])
        super().__exit__(*error)

    def database_mib(self):
        files = self.directory.glob("?/raft/database/shared/*")
        return max(file.stat().st_blocks for file in files) // 2048

    def within_a_minute(self, description, condition):
        started = time.monotonic()
        self.wait_until(description, condition, timeout=60)
        seconds = time.monotonic() - started
        log(f"{description} after {seconds:.0f} s; the database has {self.database_mib()} MiB")


def fill(client):
    """Writes until the log has released its space too. Returns the number of keys."""
    for key in itertools.count():
        for attempt in itertools.count():
            try:
                client.call("SET", str(key), VALUE)
                break
            except ErrorReply as error:
                if not str(error).startswith("OOM"):
                    raise
                if attempt == 70:
                    log(f"after {key * len(VALUE) >> 20} MiB: {error}")
                    return key
                time.sleep(1)


def delete(client, keys):
    longest = 0
    for key in map(str, keys):
        started = time.monotonic()
        if client.pipeline([["GET", key], ["DEL", key]]) != [VALUE, 1]:
            raise Failure(f"key {key} is lost")
        longest = max(longest, time.monotonic() - started)
    log(f"the slowest of {len(keys)} deletions took {longest:.2f} s")


def main():
    argument_parser(__doc__).parse_args()
    with SmallDisks() as cluster:
        keys = fill(client := Connection(cluster.ports[0]))
        delete(client, range(0, keys, 2))
        cluster.within_a_minute("writes resume", lambda: client.call("SET", "k", "v"))
        log("another program takes the remaining space, and all machines restart")
        others = [cluster.directory / f"{index}/other" for index in range(3)]
        cluster.kill(0, 1, 2)
        for index, path in enumerate(others):
            with contextlib.suppress(OSError):
                path.write_bytes(bytes(600 << 20))
            cluster.start(index)
        # `status` fails while a disk is full.
        cluster.within_a_minute(
            "ready", lambda: all(Connection(port).call("DBSIZE") for port in cluster.ports)
        )
        client = Connection(cluster.ports[0])
        delete(client, range(1, keys, 4))
        for path in others:
            path.unlink()
        cluster.within_a_minute("writes resume", lambda: client.call("SET", "k", "v"))
        client.call("FLUSHALL")
        cluster.within_a_minute("all is freed", lambda: cluster.database_mib() < 20)


if __name__ == "__main__":
    run_main(main)

#!/usr/bin/env python3
"""Forwards frames between two tap devices with a fixed delay, without loss or reordering.

Usage: delay-link.py MILLISECONDS TAP TAP
"""
import collections
import fcntl
import os
import select
import struct
import sys
import time

TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000


def attach(name):
    fd = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(fd, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return fd


def main():
    delay = float(sys.argv[1]) / 1000
    left, right = attach(sys.argv[2]), attach(sys.argv[3])
    directions = [(left, right, collections.deque()), (right, left, collections.deque())]
    while True:
        due = [frames[0][0] for _, _, frames in directions if frames]
        timeout = max(0, min(due) - time.monotonic()) if due else None
        select.select([left, right], [], [], timeout)
        for source, sink, frames in directions:
            try:
                for _ in range(256):
                    frames.append((time.monotonic() + delay, os.read(source, 65536)))
            except BlockingIOError:
                pass
            while frames and frames[0][0] <= time.monotonic():
                os.write(sink, frames.popleft()[1])


main()

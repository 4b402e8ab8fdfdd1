"""Nodes in different zones. They talk over UDP, so all UDP takes a detour through a delay."""

import argparse
import contextlib
import fcntl
import multiprocessing
import os
import select
import socket
import struct
import time
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from queue_parts import systems
from queue_parts.tables import head, row

from .generator import Load

# With the longer delay, the processors have time to spare, so only the round trips count.
DELAYS_MS = [1, 10]
TUNSETIFF = 0x400454CA
TUN_WITHOUT_HEADERS = 0x1001
DETOUR = [
    "link set zones up txqueuelen 10000",
    "route add default dev zones src 127.0.0.1 table 7",
    "rule add pref 1 iif lo ipproto udp lookup 7",
    "rule add pref 2 lookup local",
    "rule del pref 0",
]
LOADS = [Load(command, 300 * count, count) for command in ["set", "get"] for count in [1, 200]]


def delay(device: int, delay_ms: int) -> None:
    """Gives each packet back to the kernel when its time has come."""
    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    packets: deque[tuple[float, bytes]] = deque()
    while True:
        wait_s = max(0, packets[0][0] - time.monotonic()) if packets else None
        if select.select([device], [], [], wait_s)[0]:
            packets.append((time.monotonic() + delay_ms / 1000, os.read(device, 2048)))
        while packets and packets[0][0] <= time.monotonic():
            os.write(device, packets.popleft()[1])


@contextlib.contextmanager
def detour(delay_ms: int) -> Iterator[None]:
    systems.enter_own_network()
    with open("/dev/net/tun", "r+b", buffering=0) as device:
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"zones", TUN_WITHOUT_HEADERS))
        for name, value in {"route_localnet": "1", "accept_local": "1", "rp_filter": "0"}.items():
            for interface in ["all", "zones"]:
                Path(f"/proc/sys/net/ipv4/conf/{interface}/{name}").write_text(value)
        for words in DETOUR:
            systems.run("ip", *words.split())
        context = multiprocessing.get_context("fork")
        process = context.Process(target=delay, args=[device.fileno(), delay_ms])
        process.start()
        try:
            yield
        finally:
            process.kill()
            process.join()


def round_trip_ms() -> float:
    with socket.socket(type=socket.SOCK_DGRAM) as own:
        own.bind(("127.0.0.1", 0))
        own.settimeout(5)
        began = time.monotonic()
        for _ in range(2):
            own.sendto(b"?", own.getsockname())
            own.recv(1)
        return 1000 * (time.monotonic() - began)


def play(build: str, delay_ms: int, options: argparse.Namespace) -> None:
    trip_ms = median(round_trip_ms() for _ in range(30))
    for load in (it.scaled(options.percent / delay_ms) for it in LOADS):
        rounds = [load.send(systems.BALANCER) for _ in range(options.rounds)]
        names = ["rps", "p50_latency_ms", "p99_latency_ms"]
        rate, p50, p99 = (median(it[name] for it in rounds) for name in names)
        times = (f"{it:.2f}" for it in [p50, p99, p50 / trip_ms])
        row(build, load.command.upper(), delay_ms, load.connections, f"{rate:,.0f}", *times)


def measure(options: argparse.Namespace) -> None:
    figures = ["per second", "p50 ms", "p99 ms", "round trips"]
    head("build", "request", "delay ms", "connections", *figures)
    for delay_ms in DELAYS_MS:
        for build, program in systems.builds(options).items():
            with detour(delay_ms), systems.store(program):
                play(build, delay_ms, options)

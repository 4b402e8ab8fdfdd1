"""Measures the CPU time and the traffic that shards add."""

import time
from argparse import Namespace
from pathlib import Path

from family_parts.systems import System, tree_cpu_us
from queue_parts.systems import BALANCER, store
from queue_parts.tables import compare, head, row
from swap_parts.rates import send

# The first of 8 shards owns the slot of this hash tag.
KEY = "{3}:__rand_int__"
RATE_LIMITER = "redis.call('INCR', KEYS[1]) return redis.call('PEXPIRE', KEYS[1], 60000)"

# The command, the pipeline depth and the number of requests of each load.
LOADS = {
    "SET of 100 bytes": (["SET", KEY, "x" * 100], 16, 160_000),
    "GET": (["GET", KEY], 16, 480_000),
    "SET of 2 KiB, no pipeline": (["SET", f"{KEY}:large", "x" * 2048], 1, 15_000),
    "GET, no pipeline": (["GET", KEY], 1, 30_000),
    "MGET of 10": (["MGET", *[KEY] * 10], 16, 80_000),
    "HSET": (["HSET", "{3}:hash", "__rand_int__", "x" * 20], 16, 80_000),
    "EVAL of a rate limiter": (["EVAL", RATE_LIMITER, "1", f"{KEY}:limit"], 16, 48_000),
}

IDLE_S = 5


def cpu_us_per_request(system: System, command: list[str], pipeline: int, count: int) -> float:
    system.wait_until_idle()
    before_us = system.cpu_us()
    send(command, 50, pipeline, system.address, count)
    system.wait_until_idle()
    return (system.cpu_us() - before_us) / count


def per_request(options: Namespace) -> None:
    other = (BALANCER[0], 5202)
    with store(options=["--shards", 8]) as sharded, store(balancer=other) as plain:
        systems = [
            System("one of 8 shards", BALANCER, set(sharded.pids())),
            System("no shards", other, set(plain.pids())),
        ]
        head("CPU µs per request", *(system.name for system in systems), "ratio")
        for name, load in LOADS.items():
            figures: dict[str, list[float]] = {system.name: [] for system in systems}
            for number in range(options.rounds):
                for system in reversed(systems) if number % 2 else systems:
                    figures[system.name].append(cpu_us_per_request(system, *load))
            compare(name, *figures.values())


def idle_counters(pids: list[int]) -> list[float]:
    """Returns the packets and the KiB on the loopback, and the CPU milliseconds of `pids`."""
    lines = Path("/proc/self/net/dev").read_text().splitlines()
    fields = next(line for line in lines if "lo:" in line).partition(":")[2].split()
    return [int(fields[1]), int(fields[0]) / 1024, tree_cpu_us(pids) / 1000]


def idle(_: Namespace) -> None:
    head("shards", "packets", "KiB", "CPU ms")
    for count in [0, 2, 4, 8, 16]:
        with store(options=["--shards", count] if count else []) as deployment:
            pids = deployment.pids() + deployment.pids("shard-*/*")
            time.sleep(2)
            before = idle_counters(pids)
            time.sleep(IDLE_S)
            after = idle_counters(pids)
        rates = [(a - b) / IDLE_S / max(count, 1) for a, b in zip(after, before, strict=True)]
        row(count or "none", *(f"{rate:.1f}" for rate in rates))
    print("\nAll figures are per shard and second.")

"""Requests and jobs per second, on each kind of disk."""

import contextlib
import csv
import hashlib
import re
from argparse import Namespace
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import median

from queue_parts import libraries
from queue_parts.connection import Address, Connection
from queue_parts.systems import VALKEY, builds, run
from queue_parts.tables import Figures, table
from speed_parts.zones import detour, round_trip_ms

from . import disks, servers

# It runs so many requests or jobs. Its rate is under the empty name.
Load = Callable[[Address, int], Figures]
System = Callable[[disks.Disk, str], contextlib.AbstractContextManager[Address]]

LIMITER = """local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('PEXPIRE', KEYS[1], 60000) end
return count"""
SET = ["SET", "key:__rand_int__", "v" * 100]
SET_HOT = ["SET", "hot", "v" * 100]
GET = ["GET", "key:__rand_int__"]
ZADD = ["ZADD", "ranks", "__rand_int__", "member:__rand_int__"]
LIMIT = ["EVALSHA", hashlib.sha1(LIMITER.encode()).hexdigest(), "1", "rate:__rand_int__"]


def send(
    words: list[str],
    connections: int,
    pipeline: int,
    at: Address,
    count: int,
    keys: int = 100_000,
    generator: str = "redis-benchmark",
) -> Figures:
    options = ["-n", count, "-c", connections, "-P", pipeline, "-r", keys, "--csv"]
    report = run(generator, "-h", at[0], "-p", at[1], *options, *words)
    (figures,) = csv.DictReader(report.splitlines())
    return {name: float(figure) for name, figure in figures.items() if name != "test"}


def requests(words: list[str], connections: int, pipeline: int = 1) -> Load:
    return lambda at, count: {"": send(words, connections, pipeline, at, count)["rps"]}


def mixed(write: list[str], read: list[str], at: Address, count: int) -> Figures:
    """Ten connections write, while forty read for as long."""
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(send, write, 10, 1, at, count)
        reads = [send(read, 40, 1, at, count)]
        while not writing.done():
            reads.append(send(read, 40, 1, at, count))
    writes, middle = writing.result(), reads[(len(reads) - 1) // 2]
    figures = {"": writes["rps"], ": GET": middle["rps"]}
    for name, found in {"SET": writes, "GET": middle}.items():
        figures |= {f": {name}, {it} in ms": found[f"{it}_latency_ms"] for it in ["p50", "p99"]}
    return figures


def jobs(library: str, at: Address, count: int) -> Figures:
    at_once = libraries.LIBRARIES[library]
    commands = (libraries.command(library, mode, at, count, at_once) for mode in ["add", "work"])
    return {"": count / sum(map(libraries.seconds_of, commands))}


# With the number of requests that finds the rate, and so the number for a round.
LOADS: dict[str, tuple[Load, int]] = {
    "SET, alone": (requests(SET, 1), 200),
    "SET, 10 connections": (requests(SET, 10), 1000),
    "SET, 50 connections": (requests(SET, 50), 4000),
    "SET, pipeline 16": (requests(SET, 50, 16), 40_000),
    "GET, alone": (requests(GET, 1), 3000),
    "GET, 50 connections": (requests(GET, 50), 10_000),
    "GET, pipeline 16": (requests(GET, 50, 16), 80_000),
    "a rate limiter's script": (requests(LIMIT, 50), 4000),
    "ZADD, pipeline 16": (requests(ZADD, 50, 16), 20_000),
    "SET beside GET": (partial(mixed, SET, GET), 1000),
    "SET of one key beside GET of that key": (partial(mixed, SET_HOT, ["GET", "hot"]), 1000),
    "SET of one key beside GET of others": (partial(mixed, SET_HOT, GET), 1000),
    "jobs of Sidekiq": (partial(jobs, "sidekiq"), 500),
    "jobs of BullMQ": (partial(jobs, "bullmq"), 1000),
}


def take_turns(addresses: dict[str, Address], options: Namespace) -> list[dict[str, Figures]]:
    rounds: list[dict[str, Figures]] = [{it: {} for it in addresses} for _ in range(options.rounds)]
    for at in addresses.values():
        Connection(at).ask("SCRIPT", "LOAD", LIMITER)
        send(SET, 50, 64, at, 300_000)
    for name, (load, trial) in LOADS.items():
        if not re.search(options.only, name):
            continue
        counts = {it: round(load(at, trial)[""] * options.seconds) for it, at in addresses.items()}
        for turns in rounds:
            for it, at in addresses.items():
                turns[it] |= {name + row: figure for row, figure in load(at, counts[it]).items()}
    return rounds


def compare(systems: dict[str, System], options: Namespace) -> None:
    for name in options.disk or disks.NAMES:
        with disks.disk(name) as disk, contextlib.ExitStack() as stack:
            addresses = {
                it: stack.enter_context(start(disk, f"127.0.{subnet}"))
                for subnet, (it, start) in enumerate(systems.items(), 1)
            }
            table(f"per second, disk: {name}", take_turns(addresses, options))


def alone(program: str, *flags: str) -> System:
    return lambda disk, subnet: servers.alone(disk, program, subnet, *flags)


def one(options: Namespace) -> None:
    programs = builds(options) | {"Valkey": VALKEY}
    systems = {name: alone(program, *servers.DURABLE) for name, program in programs.items()}
    compare(systems | {"Valkey's defaults": alone(VALKEY)}, options)


def three(options: Namespace) -> None:
    def hosts(program: str) -> System:
        return lambda disk, subnet: servers.three_hosts(disk, program, subnet)

    systems = {name: hosts(program) for name, program in builds(options).items()}
    compare(systems | {"Valkey": servers.replicated_valkey}, options)


def up(options: Namespace) -> None:
    systems = {name: alone(program, "--servers", "3") for name, program in builds(options).items()}
    compare(systems | {"Valkey": servers.replicated_valkey}, options)


def cache(options: Namespace) -> None:
    """Neither syncs a write, so one kind of disk is enough."""
    systems = {name: alone(program, "--memory-only") for name, program in builds(options).items()}
    on_one_disk = Namespace(**vars(options) | {"disk": options.disk or ["plain"]})
    compare(systems | {"Valkey": alone(VALKEY)}, on_one_disk)


def zones(options: Namespace) -> None:
    """Other builds are left out, as the delay would also hit the link within their hosts."""
    name, program = next(iter(builds(options).items()))
    with detour(10), disks.disk("plain") as disk:
        trip_ms = median(round_trip_ms() for _ in range(30))
        with servers.three_hosts(disk, program, "127.0.1") as at:
            times = {it[0]: send(it, 1, 1, at, 300)["p50_latency_ms"] for it in [GET, SET]}
    table("round trips", [{name: {it: time_ms / trip_ms for it, time_ms in times.items()}}])

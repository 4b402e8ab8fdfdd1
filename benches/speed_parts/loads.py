"""Throughput beside one Valkey, and what a request costs the servers' processes."""

import argparse
import os
import tempfile
from pathlib import Path
from statistics import median
from typing import NamedTuple

from queue_parts import systems
from queue_parts.connection import Address
from queue_parts.tables import compare, head, row

from .generator import Load

# Each GET reads what the SET before it has stored.
LOADS = {
    "SET of 100 bytes, pipeline 16": Load("set", 800_000, pipeline=16),
    "INCR, pipeline 16": Load("incr", 600_000, pipeline=16),
    "GET of 100 bytes, pipeline 16": Load("get", 1_500_000, pipeline=16),
    "SET of 16 KiB": Load("set", 30_000, value_bytes=16_384, keys=2_000),
    "GET of 16 KiB": Load("get", 60_000, value_bytes=16_384, keys=2_000),
}


class Figures(NamedTuple):
    per_second: float
    cpu_us: float
    disk_bytes: float


def used_by(pids: list[int]) -> tuple[float, int]:
    """Microseconds of processors, with those of ended children, and bytes written to the disk.

    The disk itself is asked: a process is charged for a whole folio when it changes one block.
    """
    device = os.stat(tempfile.gettempdir()).st_dev
    disk = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    ticks, written = 0, 512 * int(disk.read_text().split()[6])
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        ticks += sum(map(int, fields[11:15]))
    return ticks * 1e6 / os.sysconf("SC_CLK_TCK"), written


def play(address: Address, pids: list[int]) -> dict[str, Figures]:
    figures = {}
    os.sync()
    for name, load in LOADS.items():
        before = used_by(pids)
        per_second = load.send(address)["rps"]
        each = [(new - old) / load.requests for old, new in zip(before, used_by(pids), strict=True)]
        figures[name] = Figures(per_second, *each)
    return figures


def at_store(program: str) -> dict[str, Figures]:
    with systems.store(program) as store:
        return play(systems.BALANCER, store.pids())


def programs_of(options: argparse.Namespace) -> dict[str, str]:
    return {"store": systems.STORE} | ({"before": options.before} if options.before else {})


def measure(options: argparse.Namespace) -> None:
    programs = programs_of(options)
    rounds = []
    for _ in range(options.rounds):
        rounds.append({name: at_store(program) for name, program in programs.items()})
        with systems.valkey(systems.SINGLE_VALKEY) as valkey:
            rounds[-1]["Valkey"] = play(systems.SINGLE_VALKEY, [valkey.process.pid])
    for name in programs:
        head("per second", name, "Valkey", "ratio")
        for load in LOADS:
            compare(load, *([it[of][load].per_second for it in rounds] for of in [name, "Valkey"]))
        print()
    columns = [(name, cost) for cost in ["cpu_us", "disk_bytes"] for name in rounds[0]]
    head("per request, all nodes together", *(f"{name}: {cost}" for name, cost in columns))
    for load in LOADS:
        costs = (median(getattr(it[name][load], cost) for it in rounds) for name, cost in columns)
        row(load, *(f"{cost:,.1f}" for cost in costs))

"""System calls per request. Counting slows them down, so `loads` does without it."""

import argparse
import tempfile
from pathlib import Path

from queue_parts import systems
from queue_parts.connection import Address, Failed
from queue_parts.tables import head, row

from .loads import LOADS

EVENT = "raw_syscalls:sys_enter"


def count(address: Address, pids: list[int], percent: int) -> dict[str, float]:
    calls = {}
    for name, whole in LOADS.items():
        load = whole.scaled(percent)
        with tempfile.NamedTemporaryFile() as report:
            perf = ["perf", "stat", "-x,", "-o", report.name, "-e", EVENT]
            load.send(address, *perf, "-p", ",".join(map(str, pids)), "--")
            total = Path(report.name).read_text().splitlines()[-1].partition(",")[0]
        if not total.isdigit():
            raise Failed(f"perf cannot count {EVENT} on this machine: {total}")
        calls[name] = int(total) / load.requests
    return calls


def measure(options: argparse.Namespace) -> None:
    calls = {}
    for name, program in systems.builds(options).items():
        with systems.store(program) as store:
            calls[name] = count(systems.BALANCER, store.pids(), options.percent)
    with systems.valkey(systems.SINGLE_VALKEY) as valkey:
        calls["Valkey"] = count(systems.SINGLE_VALKEY, [valkey.process.pid], options.percent)
    head("system calls per request, all nodes together", *calls)
    for load in LOADS:
        row(load, *(f"{each[load]:.2f}" for each in calls.values()))

"""Starts the systems under comparison, and measures the CPU time of their processes."""

import contextlib
import os
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from queue_parts.connection import Address
from queue_parts.systems import VALKEY
from speed_parts.loads import processor_us
from swap_parts import disks, servers

# A system is idle if it uses less than this share of one CPU during one interval.
IDLE_SHARE = 0.15
IDLE_INTERVAL_S = 0.03
IDLE_TIMEOUT_S = 10


def children(pid: int) -> set[int]:
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    return {int(child) for it in lists for child in it.read_text().split()}


def tree_cpu_us(pids: Iterable[int]) -> float:
    """The CPU time of these processes and all their descendants, including those that exited."""
    return sum(processor_us(pid) + tree_cpu_us(children(pid)) for pid in pids)


class System(NamedTuple):
    name: str
    address: Address
    # One process per host. These stay in /proc until the bench reaps them, even after a crash.
    pids: set[int]

    def cpu_us(self) -> float:
        # If a thread or a child exits during the walk, count again. Its time has moved to the
        # parent, which the walk may already have visited.
        for _ in range(10):
            with contextlib.suppress(OSError):
                return tree_cpu_us(self.pids)
        return tree_cpu_us(self.pids)

    def wait_until_idle(self) -> None:
        """Waits for background work, such as a checkpoint, an AOF rewrite or replication."""
        deadline = time.monotonic() + IDLE_TIMEOUT_S
        while time.monotonic() < deadline:
            before = self.cpu_us()
            time.sleep(IDLE_INTERVAL_S)
            if self.cpu_us() - before < IDLE_SHARE * IDLE_INTERVAL_S * 1e6:
                return
        print(f"WARNING: {self.name} is still busy after {IDLE_TIMEOUT_S} s without requests")


def start(
    disk: disks.Disk, program: str, subnet: str, hosts: int
) -> contextlib.AbstractContextManager[Address]:
    if hosts == 1:
        return servers.alone(disk, program, subnet, *servers.DURABLE)
    if program == VALKEY:
        return servers.replicated_valkey(disk, subnet)
    return servers.three_hosts(disk, program, subnet)


@contextlib.contextmanager
def running(programs: dict[str, str], hosts: int) -> Iterator[list[System]]:
    with disks.disk("plain") as disk, contextlib.ExitStack() as stack:
        systems = []
        for subnet, (name, program) in enumerate(programs.items(), 1):
            earlier = children(os.getpid())
            address = stack.enter_context(start(disk, program, f"127.0.{subnet}", hosts))
            systems.append(System(name, address, children(os.getpid()) - earlier))
        yield systems

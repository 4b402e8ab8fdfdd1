"""What a producer loses when the leader is killed, or cut off from the other servers.

The producer pushes a job every 5 ms, and still reaches a server that is cut off. Like redis-py, it
asks a sentinel for the primary only when it connects, and connects again after an error. A job is
lost if it was acknowledged, and is not in the list at the end. The outage is the longest time
between two acknowledgements of jobs that were kept.
"""

import contextlib
import itertools
import os
import signal
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from functools import partial
from typing import NamedTuple

from . import sentinels
from .connection import Address, Connection, Failed
from .systems import BALANCER, dropping, store, wait_for
from .tables import head, row


class System(NamedTuple):
    find: Callable[[], Address]
    leader_pid: int
    # The packets between the leader and the others, for nftables.
    links: list[str]
    # Whether the first leader leads no longer, after a cut.
    is_deposed: Callable[[], bool]


@contextlib.contextmanager
def our_cluster() -> Iterator[System]:
    with store() as cluster:
        leader = cluster.leader()
        ends = itertools.permutations([str(6000 + leader.number), "6001-6003"])
        links = [f"udp sport {source} udp dport {target}" for source, target in ends]
        yield System(
            lambda: BALANCER, leader.pid, links, lambda: cluster.leader().term > leader.term
        )


@contextlib.contextmanager
def valkey_with_sentinels(down_after_s: int) -> Iterator[System]:
    with sentinels.replicated_valkey(down_after_s) as (first, *_):
        yield System(
            lambda: sentinels.master(sentinels.SENTINELS[1]),
            first.process.pid,
            sentinels.LINKS_OF_FIRST,
            lambda: Connection(first.address).info("role") == "slave",
        )


class Producer(threading.Thread):
    def __init__(self, find: Callable[[], Address]) -> None:
        super().__init__()
        self.find = find
        self.stopped = threading.Event()
        self.acknowledged: dict[str, float] = {}
        self.errors = 0

    def run(self) -> None:
        connection = None
        for job in map(str, itertools.count()):
            if self.stopped.wait(0.005):
                return
            try:
                connection = connection or Connection(self.find(), timeout_s=5)
                connection.ask("LPUSH", "jobs", job)
                self.acknowledged[job] = time.monotonic()
            except (OSError, Failed):
                connection = None
                self.errors += 1

    def wait_for_more(self) -> None:
        enough = len(self.acknowledged) + 200
        wait_for("acknowledgements", lambda: len(self.acknowledged) >= enough)


def kill(system: System) -> None:
    os.kill(system.leader_pid, signal.SIGKILL)


def cut(seconds: int, system: System) -> None:
    with dropping(system.links):
        time.sleep(seconds)
    wait_for("a failover; a longer --cut may cause one", system.is_deposed)


def trial(name: str, system: System, fault: Callable[[System], None]) -> None:
    producer = Producer(system.find)
    producer.start()
    try:
        producer.wait_for_more()
        fault(system)
        producer.wait_for_more()
    finally:
        producer.stopped.set()
        producer.join()
    stored = Connection(system.find()).ask_list("LRANGE", "jobs", 0, -1)
    distinct = set(stored)
    kept = [moment for job, moment in producer.acknowledged.items() if job in distinct]
    outage = max(later - earlier for earlier, later in itertools.pairwise(kept))
    count = len(producer.acknowledged)
    twice = len(stored) - len(distinct)
    row(name, count, count - len(kept), twice, producer.errors, f"{outage:.2f}")


def failover(options: Namespace) -> None:
    print("Each system has three servers. Valkey has `appendfsync always`, three sentinels with a")
    print(f"quorum of 2, `down-after` {options.down_after} s, and no `min-replicas-to-write`.\n")
    head("the leader of", "jobs acknowledged", "lost", "twice", "errors", "outage, s")
    faults: dict[str, Callable[[System], None]] = {
        "is killed": kill,
        f"is cut off for {options.cut} s": partial(cut, options.cut),
    }
    for name, fault in faults.items():
        with our_cluster() as system:
            trial(f"the store {name}", system, fault)
        with valkey_with_sentinels(options.down_after) as system:
            trial(f"Valkey {name}", system, fault)

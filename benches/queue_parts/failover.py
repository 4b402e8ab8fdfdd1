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

from .connection import Address, Connection, Failed
from .systems import BALANCER, run, store, valkey, wait_for
from .tables import head, row

# Each has a server and a sentinel. The first one has the primary.
HOSTS = ["127.0.1.1", "127.0.1.2", "127.0.1.3"]
PORT, SENTINEL_PORT = 6379, 26379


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
    first = (HOSTS[0], PORT)

    def find() -> Address:
        sentinel = Connection((HOSTS[1], SENTINEL_PORT))
        return str(sentinel.ask_list("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "jobs")[0]), PORT

    def knows_all(host: str) -> bool:
        return Connection((host, SENTINEL_PORT)).info("master0").endswith("slaves=2,sentinels=3")

    with contextlib.ExitStack() as stack:
        pid = stack.enter_context(valkey(first, "repl-diskless-sync-delay 0"))
        for host in HOSTS[1:]:
            stack.enter_context(valkey((host, PORT), f"replicaof {HOSTS[0]} {PORT}"))
        primary = Connection(first)
        primary.ask("SET", "ready", "yes")
        wait_for("the replicas", lambda: primary.ask("WAIT", 2, 100) == 2)
        settings = [
            f"sentinel monitor jobs {HOSTS[0]} {PORT} 2",
            f"sentinel down-after-milliseconds jobs {down_after_s * 1000}",
        ]
        for host in HOSTS:
            stack.enter_context(valkey((host, SENTINEL_PORT), *settings, is_sentinel=True))
        wait_for("the sentinels", lambda: all(map(knows_all, HOSTS)))
        ends = itertools.permutations([HOSTS[0], f"{HOSTS[1]}-{HOSTS[2]}"])
        links = [f"ip saddr {source} ip daddr {target}" for source, target in ends]
        yield System(find, pid, links, lambda: Connection(first).info("role") == "slave")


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
    rules = "".join(f"{link} drop; " for link in system.links)
    run("nft", f"table ip cut {{ chain input {{ type filter hook input priority 0; {rules}}}; }}")
    try:
        time.sleep(seconds)
    finally:
        run("nft", "delete table ip cut")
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

"""Throughput beside Valkey, and what a request costs each node.

With a machine for each node, the busiest one sets the rate. So the leader is compared with a Valkey
primary that feeds two replicas. That primary does not wait for them.
"""

import argparse
import os
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from statistics import mean

from queue_parts import sentinels, systems
from queue_parts.connection import Address, Connection
from queue_parts.tables import Figures, table

from .generator import Load

# Each GET reads what the SET before it has stored.
LOADS = {
    "SET of 100 bytes, pipeline 16": Load("set", 800_000, pipeline=16),
    "INCR, pipeline 16": Load("incr", 600_000, pipeline=16),
    "ZADD, pipeline 16": Load("zadd", 600_000, pipeline=16),
    "GET of 100 bytes, pipeline 16": Load("get", 1_500_000, pipeline=16),
    "SET of 16 KiB": Load("set", 30_000, value_bytes=16_384, keys=2_000),
    "GET of 16 KiB": Load("get", 60_000, value_bytes=16_384, keys=2_000),
}
RATE = "per second"
LEADER = "processor µs per request: leader or primary"
FOLLOWER = "processor µs per request: a follower or replica"
BALANCER = "processor µs per request: load balancer"
LOGGED = "bytes per request: a server's log"
WRITTEN = "bytes per request: a server's disk"


def processor_us(pid: int) -> float:
    """Of all threads, and of ended children."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    children_s = sum(map(int, fields[13:15])) / os.sysconf("SC_CLK_TCK")
    # This is how Linux numbers the clock of a process.
    return 1e6 * (time.clock_gettime(~pid << 3 | 2) + children_s)


def disk_bytes() -> int:
    """The disk itself is asked: a process is charged for a whole folio when it changes a block."""
    device = os.stat(tempfile.gettempdir()).st_dev
    disk = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return 512 * int(disk.read_text().split()[6])


def used_by(leader: int, *followers: int) -> Figures:
    used = {LEADER: processor_us(leader), WRITTEN: disk_bytes() / (1 + len(followers))}
    return used | ({FOLLOWER: mean(map(processor_us, followers))} if followers else {})


def play(address: Address, percent: int, totals: Callable[[], Figures]) -> dict[str, Figures]:
    """The rate of each load, and what a request adds to the totals, by their tables' titles."""
    figures: dict[str, Figures] = defaultdict(dict)
    os.sync()
    before = totals()
    for name, whole in LOADS.items():
        load = whole.scaled(percent)
        figures[RATE][name] = load.send(address)["rps"]
        after = totals()
        for title in after:
            figures[title][name] = (after[title] - before[title]) / load.requests
        before = after
    return figures


def at_store(program: str, percent: int) -> dict[str, Figures]:
    with systems.store(program) as store:
        leader = store.leader()
        followers = set(store.pids("srv-*")) - {leader.pid}
        (balancer,) = store.pids("lb-*")

        def totals() -> Figures:
            own = {LOGGED: systems.logged_bytes(), BALANCER: processor_us(balancer)}
            return own | used_by(leader.pid, *followers)

        figures = play(systems.BALANCER, percent, totals)
        if store.leader() != leader:
            print(f"WARNING: {program} had an election, so one round mixes up its servers' times\n")
        return figures


def at_valkey(percent: int) -> dict[str, Figures]:
    with systems.valkey(systems.SINGLE_VALKEY) as valkey:
        return play(valkey.address, percent, lambda: used_by(valkey.process.pid))


def at_primary(percent: int) -> dict[str, Figures]:
    with sentinels.primary_and_replicas() as servers:
        primary = Connection(servers[0].address)
        primary.ask("SET", "ready", "yes")
        # A new replica syncs nothing until it has written its first file.
        systems.wait_for("the replicas' syncs", lambda: primary.ask("WAITAOF", 1, 2, 100) == [1, 2])

        def totals() -> Figures:
            logged = sentinels.await_replicas()
            return used_by(*(it.process.pid for it in servers)) | {LOGGED: logged}

        return play(servers[0].address, percent, totals)


def measure(options: argparse.Namespace) -> None:
    builds = systems.builds(options)
    rounds = []
    for _ in range(options.rounds):
        turns = {name: at_store(program, options.percent) for name, program in builds.items()}
        turns["Valkey"] = at_valkey(options.percent)
        turns["Valkey with replicas"] = at_primary(options.percent)
        rounds.append(turns)
    for title in [RATE, LEADER, FOLLOWER, BALANCER, LOGGED, WRITTEN]:
        found = [{name: it[title] for name, it in turns.items() if title in it} for turns in rounds]
        table(title, found, has_ratios=title not in [LOGGED, WRITTEN])

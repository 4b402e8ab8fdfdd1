"""What workers without work cost. These are counts, so one round is enough."""

import time
from argparse import Namespace
from collections.abc import Callable

from .connection import Address, Connection, Reply, check
from .systems import BALANCER, SINGLE_VALKEY, builds, counters, logged_bytes, store, valkey
from .tables import Figures, table

WORKERS = 100
POLLS = 5
SCRIPT = "return(redis.call('llen',KEYS[1]))"
CALLS: dict[str, tuple[str, Reply]] = {
    "`LPOP` of an empty list": ("LPOP jobs", None),
    "`RPOPLPUSH` of an empty list": ("RPOPLPUSH jobs active", None),
    "`ZPOPMIN` of an empty sorted set": ("ZPOPMIN due", []),
    "`XREADGROUP` without new entries": ("XREADGROUP GROUP all {worker} STREAMS events >", None),
    "`SET NX` of a lock that is held": ("SET lock {worker} NX EX 600", None),
    "`EVAL` that only reads": (f"EVAL {SCRIPT} 1 jobs", 0),
    "`EVALSHA_RO`": ("EVALSHA_RO {sha} 1 jobs", 0),
    "for comparison, `SET`": ("SET seen {worker}", "OK"),
}
POPS = 40
# In this time, a waiter gets to wait.
PAUSE_S = 0.03


def bytes_per_call(address: Address, logged: Callable[[], int]) -> Figures:
    workers = [Connection(address) for _ in range(WORKERS)]
    workers[0].ask("SET", "lock", "holder", "EX", 600)
    workers[0].ask("XGROUP", "CREATE", "events", "all", "$", "MKSTREAM")
    sha = workers[0].ask("SCRIPT", "LOAD", SCRIPT)

    def poll(line: str, reply: Reply) -> None:
        for number, worker in enumerate(workers):
            worker.send(*line.format(worker=number, sha=sha).split())
        for worker in workers:
            check(worker.reply(), reply)

    # A first call may change something: XREADGROUP adds its consumer.
    for call in CALLS.values():
        poll(*call)
    figures = {}
    before = logged()
    for name, call in CALLS.items():
        for _ in range(POLLS):
            poll(*call)
        after = logged()
        figures[name] = (after - before) / (WORKERS * POLLS)
        before = after
    return figures


def routed() -> int:
    return sum(counters(BALANCER, "routed_reads", "routed_writes"))


def requests_per_pop() -> Figures:
    """The push does not count. Release 0.4.0 acknowledges no deliveries."""
    producer = Connection(BALANCER)
    waiter = Connection(BALANCER)
    before = routed()
    for _ in range(POPS):
        waiter.send("BRPOP", "jobs", 0)
        time.sleep(PAUSE_S)
        check(producer.ask("LPUSH", "jobs", "job"), 1)
        check(waiter.reply(), ["jobs", "job"])
    return {"a `BRPOP` that waits, and its acknowledgement": (routed() - before) / POPS - 1}


def polling(options: Namespace) -> None:
    logged = {}
    requests = {}
    for name, program in builds(options).items():
        with store(program):
            logged[name] = bytes_per_call(BALANCER, logged_bytes)
            requests[name] = requests_per_pop()
    with valkey(SINGLE_VALKEY):
        info = Connection(SINGLE_VALKEY).info
        logged["Valkey"] = bytes_per_call(SINGLE_VALKEY, lambda: int(info("aof_current_size")))
    table(f"bytes logged per call of {WORKERS} workers", [logged], has_ratios=False)
    table("requests to the leader", [requests], has_ratios=False)

"""Empty jobs of BullMQ and Sidekiq.

Their programs take JOBS and a MODE, and print the seconds of their work in the last line:

add    adds the jobs one by one, from several producers
fill   adds them in bulk; a tenth is scheduled for one moment
work   performs them, and fails unless each comes once
"""

import contextlib
from argparse import Namespace
from pathlib import Path

from .connection import Address, Connection, Failed
from .systems import BALANCER, ROOT, Store, background, run, store
from .tables import Figures, beside_valkey, head, row

HERE = Path(__file__).resolve().parent
# With the number of jobs that each adds or performs at once. That of Sidekiq is its default.
LIBRARIES = {"bullmq": 50, "sidekiq": 10}
BACKLOG_AT_ONCE = {"bullmq": 200, "sidekiq": 50}
# A process of Sidekiq moves one scheduled job at a time, and a busy one seldom gets to that.
SCHEDULERS = 8
# The memory limit of a full store, as a share of the backlog. Sidekiq drops a scheduled job that it
# cannot push, also at Redis. So its pops must make room before its schedulers begin.
LIMITS = {"bullmq": 0.9, "sidekiq": 0.999}


def command(library: str, mode: str, address: Address, count: int, at_once: int) -> list[object]:
    start: list[object] = ["env", f"REDIS_URL=redis://{address[0]}:{address[1]}"]
    start += [f"MODE={mode}", f"JOBS={count}", f"AT_ONCE={at_once}"]
    if library == "bullmq":
        return [*start, f"LIBRARIES={ROOT}/target/clients/", "node", HERE / "with_bullmq.js"]
    program = ["sidekiq", f"--concurrency={at_once}", "--require"] if mode == "work" else ["ruby"]
    return [*start, *program, HERE / "with_sidekiq.rb"]


def seconds_of(words: list[object]) -> float:
    *complaints, seconds = run(*words).splitlines()
    if complaints:
        print(f"{len(complaints)} lines in the log, first: {complaints[0]}")
    return float(seconds)


def jobs(options: Namespace) -> None:
    def measure(address: Address) -> Figures:
        figures = {}
        for library, at_once in LIBRARIES.items():
            Connection(address).ask("FLUSHALL")
            adding = seconds_of(command(library, "add", address, options.jobs, at_once))
            working = seconds_of(command(library, "work", address, options.jobs, at_once))
            times = {"added": adding, "performed": working, "both": adding + working}
            for what, seconds in times.items():
                figures[f"{library}, {at_once} at once: {what}"] = options.jobs / seconds
        return figures

    beside_valkey("jobs per second", options, measure)


def make_full(cluster: Store, limit: float) -> None:
    cluster.command("config", "set", "memory-limit", f"{int(limit) // 1024}k")
    try:
        Connection(BALANCER).ask("LPUSH", "more", "job")
    except Failed as error:
        if not str(error).startswith("OOM"):
            raise
    else:
        raise Failed("the store is not full")


def drain(library: str, count: int, is_full: bool) -> None:
    at_once = BACKLOG_AT_ONCE[library]
    with store() as cluster, contextlib.ExitStack() as stack:
        term = cluster.leader().term
        filling = seconds_of(command(library, "fill", BALANCER, count, at_once))
        used = int(Connection(BALANCER).info("used_memory"))
        if is_full:
            make_full(cluster, used * LIMITS[library])
        for _ in range(SCHEDULERS if library == "sidekiq" else 0):
            scheduler = command(library, "work", BALANCER, 0, 1)
            stack.enter_context(background(*scheduler, "--queue=none"))
        draining = seconds_of(command(library, "work", BALANCER, count, at_once))
        left = int(Connection(BALANCER).info("used_memory"))
        elections = cluster.leader().term - term
    head("jobs, each once", "filled in s", "drained in s", "MiB before", "MiB after", "elections")
    figures = (f"{figure:.1f}" for figure in [filling, draining, used / 2**20, left / 2**20])
    row(f"{count:,} of {library}", *figures, elections)


def backlog(options: Namespace) -> None:
    drain(options.library, options.backlog, is_full=False)


def backlog_full(options: Namespace) -> None:
    drain(options.library, options.backlog, is_full=True)

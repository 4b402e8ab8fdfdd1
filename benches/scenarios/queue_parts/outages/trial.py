"""One fault of one system under all libraries, in a network of its own."""

import contextlib
import math
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from .. import systems
from ..connection import Connection, Failed
from .setups import Setup
from .workload import JOB, Workload

# Nothing that must happen takes so long.
PATIENCE_S = 120
# Ends all trials.
interrupted = threading.Event()
# The command that reads a whole key, by its type. Streams hold only events and results.
READS: dict[str, list[object]] = {
    "list": ["LRANGE", 0, -1],
    "zset": ["ZRANGE", 0, -1],
    "hash": ["HVALS"],
}


class Fault(NamedTuple):
    title: str
    cause: Callable[[Setup], contextlib.AbstractContextManager[None]]
    seconds: int


class Missing(NamedTuple):
    """The jobs that were acknowledged, and have not run."""

    lost: set[str]
    in_doubt: set[str]
    # They are in the library's keys, from which it may run or fail them later.
    held: set[str]


def contents(connection: Connection, kind: str) -> dict[str, list[str]]:
    """The elements of each key of a type."""
    command, *words = READS[kind]
    found = {}
    cursor: object = None
    while cursor != "0":
        cursor, keys = connection.ask_list("SCAN", cursor or 0, "COUNT", 500, "TYPE", kind)
        assert isinstance(keys, list)
        for key in keys:
            found[str(key)] = [str(it) for it in connection.ask_list(command, key, *words)]
    return found


def stored_jobs(connection: Connection, job_prefix: str | None) -> set[str]:
    queues = [*contents(connection, "list").values(), *contents(connection, "zset").values()]
    elements = [element for queue in queues for element in queue]
    if job_prefix:
        # A job's hash counts only while a queue has its id. RQ may append an execution's to that.
        keys = [job_prefix + element.partition(":")[0] for element in elements]
        hashes = contents(connection, "hash")
        return set(JOB.findall(str([hashes.get(key) for key in keys])))
    return set(JOB.findall(str([elements, contents(connection, "hash")])))


class Trial:
    def __init__(self, setup: Setup, workloads: list[Workload]) -> None:
        self.setup = setup
        self.workloads = workloads
        self.is_supervised = False

    def play(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        """Feeds the producers for so long, or until the condition holds. Returns if it does."""
        deadline = time.monotonic() + seconds
        while not until():
            if time.monotonic() > deadline:
                return False
            for workload in self.workloads:
                workload.produce()
                if self.is_supervised:
                    workload.supervise()
            if interrupted.wait(0.05):
                raise Failed("interrupted")
        return True

    def expect(self, what: str, holds: Callable[[Workload], bool]) -> None:
        """Waits as long as jobs run. So the producers must have a finite plan."""
        while not self.play(PATIENCE_S, lambda: all(map(holds, self.workloads))):
            since = time.monotonic() - PATIENCE_S
            quiet = [it for it in self.workloads if it.last_run() < since]
            if stuck := [it.name for it in quiet if not holds(it)]:
                raise Failed(f"{', '.join(stuck)}: waited in vain for {what}")

    def beside(self, work: Callable[[], object]) -> None:
        """Goes on playing during the work."""
        with ThreadPoolExecutor(1) as pool:
            future = pool.submit(work)
            self.play(math.inf, future.done)
            future.result()

    def plan(self, rounds: float) -> None:
        for workload in self.workloads:
            workload.plan(rounds)

    def suffer(self, fault: Fault, idle: Iterable[str] = ()) -> float:
        """Returns when the fault began, once the system is whole. All but `idle` are busy in it."""
        # Sidekiq's scheduler begins only after 10 to 15 s.
        self.plan(1)
        self.expect("the first jobs", self.is_idle)
        busy = [it for it in self.workloads if it.name not in idle]
        for workload in busy:
            workload.order_backlog()
        self.expect("a backlog", lambda it: not it.unanswered)
        for workload in busy:
            workload.plan(math.inf)
        self.play(1)
        began = time.monotonic()

        def cause() -> None:
            with fault.cause(self.setup):
                interrupted.wait(fault.seconds)
            # Earlier, a new worker might only end again.
            self.is_supervised = True
            systems.wait_for("the end of the fault", self.setup.is_whole)

        self.beside(cause)
        return began

    def connect(self, workload: Workload) -> Connection:
        connection = Connection(self.setup.master())
        connection.ask("SELECT", workload.library.database)
        return connection

    def is_idle(self, workload: Workload) -> bool:
        if workload.is_producing() or workload.missing():
            return False
        # RQ alone has more to write after a job, and ends if that fails.
        connection = self.connect(workload)
        workers = connection.ask_list("SMEMBERS", "rq:workers") if workload.name == "rq" else []
        return all(connection.ask("HGET", worker, "state") == "idle" for worker in workers)

    def has_drained(self, workload: Workload) -> bool:
        queues = workload.library.queues
        return not workload.is_producing() and not self.connect(workload).ask("EXISTS", *queues)

    def missing(self, workload: Workload) -> Missing:
        if not (jobs := workload.missing()):
            return Missing(set(), set(), set())
        in_doubt = jobs & set(JOB.findall(self.setup.in_doubt()))
        held = jobs & stored_jobs(self.connect(workload), workload.library.job_prefix) - in_doubt
        # Some may have run meanwhile.
        jobs &= workload.missing()
        return Missing(jobs - in_doubt - held, jobs & in_doubt, jobs & held)


@contextlib.contextmanager
def trial(
    system: type[Setup], names: list[str], logs: Path, unscheduled: Iterable[str] = ()
) -> Iterator[Trial]:
    """Takes the calling thread to a new network."""
    systems.enter_own_network()
    logs.mkdir(parents=True)
    with contextlib.ExitStack() as stack:
        setup = system(stack)
        workloads = []
        for name in names:
            workload = Workload(name, setup.sentinels, logs, schedules=name not in unscheduled)
            workloads.append(stack.enter_context(contextlib.closing(workload)))
        yield Trial(setup, workloads)

"""The producer and the worker of one library, and the record of their jobs."""

import contextlib
import itertools
import os
import re
import signal
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

from ..connection import Address, Failed
from ..systems import ROOT
from .libraries import ENVIRONMENT, LIBRARIES

JOB = re.compile(r"job-[a-z0-9-]+-\d{6}")
# The kinds of orders, with their numbers of jobs.
ROUND = [("scheduled", 1), ("plain", 1), ("bulk", 2), ("plain", 1)]
ORDER_EVERY_S = 0.5
# Three seconds of work for one thread or process of a worker.
BACKLOG = 60


class Program:
    """A process, whose lines go to a log and to a function."""

    def __init__(
        self, command: list[str], variables: dict[str, str], log: Path, hear: Callable[[str], None]
    ) -> None:
        # The clients are many, and must leave the processors to the servers.
        self.child = subprocess.Popen(
            ["nice", "-n", "5", *command],
            cwd=ROOT / "tests/clients/outages",
            env={**os.environ, **ENVIRONMENT, **variables},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            process_group=0,
        )
        threading.Thread(target=self.listen, args=[log, hear], daemon=True).start()

    def listen(self, log: Path, hear: Callable[[str], None]) -> None:
        assert self.child.stdout
        with log.open("a", buffering=1) as file:
            for raw in self.child.stdout:
                line = raw.decode(errors="replace")
                file.write(f"{time.strftime('%T')} {line}")
                hear(line)

    def tell(self, line: str) -> None:
        assert self.child.stdin
        os.write(self.child.stdin.fileno(), f"{line}\n".encode())

    def has_ended(self) -> bool:
        return self.child.poll() is not None

    def close(self) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.child.pid, signal.SIGKILL)
        self.child.wait()


class Workload:
    def __init__(self, name: str, sentinels: list[Address], logs: Path, schedules: bool) -> None:
        self.name = name
        self.library = LIBRARIES[name]
        self.logs = logs
        self.variables = {
            "SENTINELS": " ".join(f"{host}:{port}" for host, port in sentinels),
            "DATABASE": str(self.library.database),
        }
        self.orders = itertools.cycle(it for it in ROUND if schedules or it[0] != "scheduled")
        self.next_order_at = 0.0
        self.answers = 0
        # The producer gets orders until it has acknowledged so many.
        self.wanted_answers = 0.0
        # When each job was ordered.
        self.ordered: dict[str, float] = {}
        self.unanswered: list[str] = []
        self.acknowledged: list[str] = []
        # Threads append to this and to `acknowledged`, so readers take copies.
        self.runs: list[tuple[str, float]] = []
        self.workers_ended = 0
        self.producer = self.start("producer", self.library.producer)
        self.worker = self.start("worker", self.library.worker)

    def start(self, role: str, command: list[str]) -> Program:
        return Program(command, self.variables, self.logs / f"{self.name}-{role}.log", self.hear)

    def close(self) -> None:
        self.producer.close()
        self.worker.close()

    def hear(self, line: str) -> None:
        if line == "acknowledged\n":
            self.acknowledged += self.unanswered
            self.answers += 1
        if line in ("acknowledged\n", "failed\n"):
            self.unanswered = []
        # A job's line may land in the middle of one of the log.
        elif found := re.search(rf"did ({JOB.pattern})", line):
            self.runs.append((found[1], time.monotonic()))

    def order(self, kind: str, count: int) -> None:
        jobs = [f"job-{self.name}-{len(self.ordered) + number:06}" for number in range(count)]
        self.ordered |= dict.fromkeys(jobs, time.monotonic())
        self.unanswered = jobs
        self.producer.tell(" ".join([kind, *jobs]))

    def order_backlog(self) -> None:
        self.order("bulk", BACKLOG * self.library.at_once)

    def plan(self, rounds: float) -> None:
        self.wanted_answers = self.answers + rounds * len(ROUND)

    def is_producing(self) -> bool:
        return bool(self.unanswered) or self.answers < self.wanted_answers

    def produce(self) -> None:
        if self.producer.has_ended():
            raise Failed(f"the producer of {self.name} has ended")
        if not self.unanswered and self.is_producing() and time.monotonic() > self.next_order_at:
            self.next_order_at = time.monotonic() + ORDER_EVERY_S
            self.order(*next(self.orders))

    def supervise(self) -> None:
        if self.worker.has_ended():
            self.workers_ended += 1
            self.worker.close()
            self.worker = self.start("worker", self.library.worker)

    def done(self) -> Counter[str]:
        return Counter(job for job, _ in self.runs.copy())

    def missing(self) -> set[str]:
        return set(self.acknowledged.copy()) - set(self.done())

    def works_since(self, moment: float) -> bool:
        return any(self.ordered[job] > moment for job in self.done())

    def last_run(self) -> float:
        return self.runs[-1][1] if self.runs else 0

    def longest_pause(self, start: float, end: float) -> float:
        moments = [start, *(at for _, at in self.runs.copy() if start < at < end), end]
        return max(later - earlier for earlier, later in itertools.pairwise(moments))

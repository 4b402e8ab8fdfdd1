"""Moves slots from one node to another while a client writes to them."""

import contextlib
import os
import secrets
import tempfile
import threading
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from queue_parts.connection import Address, Connection, Failed, check
from queue_parts.systems import STORE, VALKEY, run, wait_for
from queue_parts.tables import head, middle, row
from swap_parts import disks, servers

SOURCE, TARGET = "127.0.1.1", "127.0.1.2"
# A third of the slots, which includes that of the hash tag {3}.
LAST_SLOT = 5460
QUEUE = "{3}:jobs"
JOB_BYTES = 1000
PAIRS_PER_SECOND = 2000

# The values have 20 to 200 bytes.
FILL_KEYS = (
    "for i = ARGV[1], ARGV[2] do redis.call('SET', 'key:' .. i, string.rep('x', 20 + i % 181)) end"
)
FILL_QUEUE = (
    f"for i = ARGV[1], ARGV[2] do redis.call('RPUSH', '{QUEUE}', "
    f"string.format('%010d', i) .. string.rep(' ', {JOB_BYTES - 10})) end"
)


class Pair(NamedTuple):
    """A source that owns all slots, and a function that moves a third of them and waits."""

    source: servers.Server
    move: Callable[[], None]


class Result(NamedTuple):
    seconds: float
    pause_ms: float
    extra_percent: float


@contextlib.contextmanager
def store_pair(disk: disks.Disk) -> Iterator[Pair]:
    with tempfile.NamedTemporaryFile("w") as key, contextlib.ExitStack() as stack:
        print(secrets.token_hex(32), file=key, flush=True)
        os.environ["STORE_KEY_FILE"] = key.name
        stack.callback(os.environ.pop, "STORE_KEY_FILE")
        source, _ = (
            stack.enter_context(servers.Server(disk, STORE, host, "--ip", host))
            for host in [SOURCE, TARGET]
        )
        source.ready()
        run(STORE, "shards", "form", f"{SOURCE}:6379", f"{TARGET}:6379", "--wait", "60s")
        command = [STORE, "shards", "move", "--slots", f"0-{LAST_SLOT}", "--to", 2]
        yield Pair(source, lambda: check(bool(run(*command, "--lb", f"{SOURCE}:6379")), True))


@contextlib.contextmanager
def valkey_pair(disk: disks.Disk) -> Iterator[Pair]:
    def start(host: str) -> servers.Server:
        flags = ["--cluster-enabled", "yes", "--bind-source-addr", host]
        return servers.Server(disk, VALKEY, host, *servers.DURABLE, *flags)

    def move() -> None:
        client.ask("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 0, LAST_SLOT, "NODE", target_id)
        while "success" not in (state := str(client.ask("CLUSTER", "GETSLOTMIGRATIONS"))):
            if "failed" in state:
                raise Failed(state)
            time.sleep(0.02)

    with start(SOURCE) as source, start(TARGET) as target:
        wait_for("the nodes", lambda: Connection(source.address) and Connection(target.address))
        client = Connection(source.address)
        target_id = str(Connection(target.address).ask("CLUSTER", "MYID"))
        client.ask("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        client.ask("CLUSTER", "MEET", *target.address)
        source.ready()
        wait_for("the meeting", lambda: target_id in str(client.ask("CLUSTER", "NODES")))
        wait_for("the slots", lambda: Connection(target.address).ask("CLUSTER", "SLOTS"))
        yield Pair(source, move)


class Worker(threading.Thread):
    """Pushes a job and pops one at a fixed rate, and checks that each arrives once and in order."""

    def __init__(self, address: Address, queued: int) -> None:
        super().__init__(daemon=True)
        self.connection, self.queued = Connection(address), queued
        self.longest_s = 0.0
        self.is_stopping = False
        self.error: Exception | None = None

    def pipeline(self, commands: list[tuple[str, ...]]) -> list[object]:
        for command in commands:
            self.connection.send(*command)
        replies: list[object] = []
        owner = ""
        for _ in commands:
            try:
                replies.append(self.connection.reply())
            except Failed as error:
                if "MOVED" not in str(error):
                    raise
                owner = str(error).split()[-1].partition(":")[0]
        if not owner:
            return replies
        self.connection = Connection((owner, 6379))
        return replies + self.pipeline(commands[len(replies) :])

    def run(self) -> None:
        began, number = time.monotonic(), 0
        try:
            while not self.is_stopping:
                number += 1
                job = f"{self.queued + number:010}".ljust(JOB_BYTES)
                sent = time.monotonic()
                _, popped = self.pipeline([("RPUSH", QUEUE, job), ("LPOP", QUEUE)])
                self.longest_s = max(self.longest_s, time.monotonic() - sent)
                check(int(str(popped)), number)
                time.sleep(max(0, began + number / PAIRS_PER_SECOND - time.monotonic()))
        except (Failed, OSError, ValueError) as error:
            self.error = error


def anonymous_bytes(server: servers.Server) -> int:
    """Returns the memory of a process and of its children, counting shared pages once."""
    total = 0
    with contextlib.suppress(OSError):
        for process, name, field in [
            (server.process.pid, "status", "RssAnon:"),
            *((child, "smaps_rollup", "Private_Dirty:") for child in server.children()),
        ]:
            text = Path(f"/proc/{process}/{name}").read_text()
            total += 1024 * int(text.partition(field)[2].split()[0])
    return total


def measure(pair: Pair, script: str, count: int, queued: int) -> Result:
    client = Connection(pair.source.address)
    for first in range(1, count + 1, 2000):
        client.ask("EVAL", script, 0, first, min(count, first + 1999))
    wait_for("the files", lambda: client.info("aof_rewrite_in_progress") == "0")
    time.sleep(3)

    worker = Worker(pair.source.address, queued)
    worker.start()
    time.sleep(1)
    before = peak = anonymous_bytes(pair.source)

    def watch_memory() -> None:
        nonlocal peak
        while not worker.is_stopping:
            peak = max(peak, anonymous_bytes(pair.source))
            time.sleep(0.1)

    threading.Thread(target=watch_memory, daemon=True).start()
    worker.longest_s, began = 0, time.monotonic()
    pair.move()
    seconds = time.monotonic() - began
    time.sleep(0.5)
    worker.is_stopping = True
    worker.join()
    if worker.error:
        raise worker.error
    check(Connection((TARGET, 6379)).ask("LLEN", QUEUE), queued)
    return Result(seconds, 1000 * worker.longest_s, 100 * (peak - before) / before)


def compare_moves(options: Namespace) -> None:
    loads = {
        "a third of 500,000 keys": (FILL_KEYS, 500_000, 0),
        "a third of 5,000,000 keys": (FILL_KEYS, 5_000_000, 0),
        "a queue of 500 MB": (FILL_QUEUE, 500_000, 500_000),
    }
    head("move", "system", "seconds", "longest pause, ms", "extra memory at the source, %")
    for name, load in loads.items():
        results: dict[str, list[Result]] = {"store": [], "Valkey": []}
        for _ in range(options.move_rounds):
            for system, start in [("store", store_pair), ("Valkey", valkey_pair)]:
                with disks.disk("plain") as disk, start(disk) as pair:
                    results[system].append(measure(pair, *load))
        for system, rounds in results.items():
            row(name, system, *(middle(list(figures)) for figures in zip(*rounds, strict=True)))

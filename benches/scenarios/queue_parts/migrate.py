"""Measures `store migrate` from Valkey into three servers, beside pipelined SETs.

  cargo build --release && tests/clients/install valkey && benches/run migrate

It needs root, for a network of its own, and redis-cli. KEYS is the number of keys (a million), each
with 100 bytes. STORE and REDIS_SERVER name other programs. Each row has a new cluster.
"""

import contextlib
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from . import systems
from .connection import Connection, Failed, check, encode
from .systems import BALANCER, ROOT, SINGLE_VALKEY, STORE, VALKEY

KEYS = int(os.environ.get("KEYS", 1_000_000))
PIPELINES = 4
URL = "redis://127.0.0.1"


def write_sets(folder: Path) -> list[Path]:
    files = [folder / f"sets-{number}" for number in range(PIPELINES)]
    for first, file in enumerate(files):
        with file.open("wb") as out:
            for number in range(first, KEYS, PIPELINES):
                out.write(encode("SET", f"key:{number}", os.urandom(50).hex()))
    return files


def pipe(port: int, files: list[Path]) -> float:
    """Sends all files at once, and returns the seconds."""
    began = time.monotonic()
    command = ["redis-cli", "-p", str(port), "--pipe"]
    senders = []
    for file in files:
        with file.open("rb") as commands:
            senders.append(subprocess.Popen(command, stdin=commands, stdout=subprocess.DEVNULL))
    check([sender.wait() for sender in senders], [0] * len(files))
    return time.monotonic() - began


@contextlib.contextmanager
def source(folder: Path) -> Iterator[Connection]:
    options = ["--bind", "127.0.0.1", "--save", "", "--repl-diskless-sync-delay", "0"]
    with systems.background(VALKEY, "--dir", folder, *options):
        systems.wait_for("Valkey", lambda: Connection(SINGLE_VALKEY).ask("PING"))
        yield Connection(SINGLE_VALKEY)


def migrate(name: str, count: int, sets_per_s: float, *options: str) -> None:
    """Prints a row. With --follow, the copy ends when it is in step, and the switch follows."""
    with systems.store() as cluster:
        command = [STORE, "migrate", "--dir", cluster.folder, "--from", *options]
        began = time.monotonic()
        child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        in_step = 0.0
        for line in child.stdout or []:
            if line.startswith("In step") and not in_step:
                in_step = time.monotonic()
                print(file=child.stdin, flush=True)
        _, status, usage = os.wait4(child.pid, 0)
        ended = time.monotonic()
        if status:
            raise Failed(f"{name} has failed")
        for question in [["DBSIZE"], ["LLEN", "list"], ["GET", "key:0"]]:
            check(Connection(BALANCER).ask(*question), Connection(SINGLE_VALKEY).ask(*question))
    per_s = count / ((in_step or ended) - began)
    switch = f"{ended - in_step:.1f} s" if in_step else ""
    figures = f"{per_s:,.0f} | {per_s / sets_per_s:.2f} | {usage.ru_maxrss / 1024:.0f} MiB"
    print(f"| {name} | {count:,} | {figures} | {switch} |", flush=True)


def measure(folder: Path, valkey: Connection) -> None:
    files = write_sets(folder)
    with systems.store():
        per_s = KEYS / pipe(BALANCER[1], files)
        check(Connection(BALANCER).ask("DBSIZE"), KEYS)
    print("| way | keys or elements | per second | against SETs | peak memory | switch |")
    print("| --- | ---: | ---: | ---: | ---: | ---: |")
    print(f"| {PIPELINES} pipelines of SETs | {KEYS:,} | {per_s:,.0f} | 1.00 | | |", flush=True)
    pipe(SINGLE_VALKEY[1], files[:1])
    migrate("--follow", KEYS // PIPELINES, per_s, URL, "--follow")
    pipe(SINGLE_VALKEY[1], files[1:])
    migrate("--follow", KEYS, per_s, URL, "--follow")
    migrate("without --follow", KEYS, per_s, URL)
    valkey.ask("SAVE")
    migrate("dump.rdb", KEYS, per_s, str(folder / "dump.rdb"))
    valkey.ask("FLUSHALL")
    push = "for n = 1, ARGV[1] do redis.call('rpush', 'list', n .. string.rep('x', 94)) end"
    valkey.ask("EVAL", push, 0, KEYS)
    migrate("--follow, one list", KEYS, per_s, URL, "--follow")


def main() -> None:
    if sys.argv[1:]:
        sys.exit(__doc__)
    move = [ROOT / "tests/clients/run_move"]
    subprocess.run(move, env={**os.environ, "STORE_PROGRAMS": str(Path(STORE).parent)}, check=True)
    print()
    systems.enter_own_network()
    with tempfile.TemporaryDirectory(prefix="bench.") as folder, source(Path(folder)) as valkey:
        measure(Path(folder), valkey)


if __name__ == "__main__":
    main()

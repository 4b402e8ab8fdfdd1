"""Starts and stops what is measured. All ports are free, as the network is the bench's own."""

import argparse
import contextlib
import ctypes
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from .connection import Address, Connection, Failed

ROOT = Path(__file__).resolve().parents[3]
PROGRAMS = os.environ.get("STORE_PROGRAMS", f"{ROOT}/target/release")
STORE = os.environ.get("STORE", f"{PROGRAMS}/store")
CLIENT = os.environ.get("CLIENT", f"{PROGRAMS}/client")
VALKEY = os.environ.get("REDIS_SERVER", f"{ROOT}/target/valkey/bin/valkey-server")
BALANCER = ("127.0.0.1", 5002)
FIRST_SERVER = ("127.0.0.1", 7001)
SINGLE_VALKEY = ("127.0.0.1", 6379)
CONNECTIONS = 16384
# This key is in slot 0, which the first shard of any deployment owns.
READY_KEY = "ready:{06S}"
CLONE_NEWNET = 0x40000000
# A server renews its count of logged bytes within this time.
REPORT_S = 0.4


def add_builds(parser: argparse.ArgumentParser) -> None:
    text = "another build to compare with; may be repeated"
    parser.add_argument("--before", action="append", default=[], metavar="[NAME=]STORE", help=text)


def builds(options: argparse.Namespace) -> dict[str, str]:
    """The programs to measure, by their names in the tables."""
    found = {"store": STORE}
    for word in options.before:
        name, _, program = word.rpartition("=")
        name = name or "before"
        if name in found or name.startswith("Valkey"):
            sys.exit(f"the name {name} is taken: choose another with --before NAME={program}")
        found[name] = program
    return found


def run(*words: object) -> str:
    command = [str(word) for word in words]
    done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode:
        raise Failed(f"{' '.join(command)}:\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
    return done.stdout


@contextlib.contextmanager
def background(*words: object) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([str(word) for word in words], stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, Failed):
            if condition():
                return
        time.sleep(0.05)
    raise Failed(f"waited in vain for {what}")


def enter_own_network() -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNET):
        sys.exit(f"no network namespace: {os.strerror(ctypes.get_errno())}. Run this as root.")
    run("ip", "link", "set", "lo", "up")


@contextlib.contextmanager
def dropping(links: Iterable[str]) -> Iterator[None]:
    """Drops the packets that match one of these rules of nftables."""
    rules = "".join(f"{link} drop; " for link in links)
    run("nft", f"table ip cut {{ chain input {{ type filter hook input priority 0; {rules}}}; }}")
    try:
        yield
    finally:
        run("nft", "delete table ip cut")


def counters(node: Address, *names: str) -> list[int]:
    """Numbers in the report of one of the store's nodes."""
    time.sleep(REPORT_S)
    connection = Connection(node)
    connection.socket.sendall(b"stats json\r\nquit\r\n")
    report = "".join(re.findall(r"STAT \S+ (.*)\r\n", connection.replies.read().decode()))
    numbers = dict(re.findall(r'"(\w+)":(\d+)', report))
    if missing := set(names) - set(numbers):
        raise Failed(f"no {', '.join(missing)} in {report:.200}")
    return [int(numbers[name]) for name in names]


def logged_bytes() -> int:
    """What the first server has written to its log."""
    return counters(FIRST_SERVER, "log_written_bytes")[0]


class Leader(NamedTuple):
    number: int
    pid: int
    term: int


class Store(NamedTuple):
    folder: str
    program: str = STORE

    def command(self, *words: object) -> str:
        return run(self.program, *words, "--dir", self.folder)

    def pids(self, nodes: str = "*") -> list[int]:
        return [int(lock.read_text()) for lock in Path(self.folder).glob(f"{nodes}/lock")]

    def leader(self) -> Leader:
        status = json.loads(self.command("status", "--json"))
        if not (name := status["leader"]):
            raise Failed("the store has no leader")
        server = status["servers"][name]
        return Leader(int(name.removeprefix("srv-")), server["pid"], server["term"])


@contextlib.contextmanager
def store(
    program: str = STORE, options: Iterable[object] = (), balancer: Address = BALANCER
) -> Iterator[Store]:
    if balancer != BALANCER:
        options = [*options, "--cport", balancer[1], "--sport", balancer[1] - 1]
    with tempfile.TemporaryDirectory(prefix="bench.") as folder:
        cluster = Store(folder, program)
        try:
            cluster.command("up", "-c", CONNECTIONS, *options)
            wait_for("the store", lambda: Connection(balancer).ask("SET", READY_KEY, "yes"))
            Connection(balancer).ask("DEL", READY_KEY)
            yield cluster
        finally:
            cluster.command("down")


class Valkey:
    """A server or a sentinel. It keeps its folder from one start to the next."""

    def __init__(self, address: Address, command: list[str]) -> None:
        self.address = address
        self.command = command
        self.start()

    def start(self) -> None:
        self.process = subprocess.Popen(self.command, stdout=subprocess.DEVNULL)

    def end(self, how: signal.Signals = signal.SIGKILL) -> None:
        self.process.send_signal(how)
        self.process.wait()


@contextlib.contextmanager
def valkey(address: Address, *settings: str, is_sentinel: bool = False) -> Iterator[Valkey]:
    host, port = address
    with tempfile.TemporaryDirectory(prefix="bench.") as folder:
        lines = [f"bind {host}", f"bind-source-addr {host}", f"port {port}", f'dir "{folder}"']
        lines += ["protected-mode no", f"maxclients {CONNECTIONS}", *settings]
        if not is_sentinel:
            lines += ['save ""', "appendonly yes", "appendfsync always"]
        file = Path(folder, "valkey.conf")
        file.write_text("\n".join(lines))
        node = Valkey(address, [VALKEY, str(file), *["--sentinel"] * is_sentinel])
        try:
            wait_for("Valkey", lambda: Connection(address).ask("PING"))
            yield node
        finally:
            node.end()

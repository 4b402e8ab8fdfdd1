"""Starts the store and Valkey with the same flags. Each system has a subnet of the loopback."""

import contextlib
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from queue_parts.connection import Address, Connection
from queue_parts.sentinels import master
from queue_parts.systems import VALKEY, run, wait_for

from .disks import Disk

DURABLE = ["--save", "", "--appendonly", "yes", "--appendfsync", "always"]


class Server(contextlib.AbstractContextManager["Server"]):
    """It keeps its folder from one start to the next."""

    def __init__(self, disk: Disk, program: str, host: str, *flags: str) -> None:
        self.address = (host, 6379)
        self.folder = Path(tempfile.mkdtemp(dir=disk.folder))
        self.command = [*disk.prefix, program, *["redis-server"] * (program != VALKEY)]
        self.command += ["--bind", host, "--protected-mode", "no", *flags]

    def __enter__(self) -> "Server":
        quiet = subprocess.DEVNULL
        self.process = subprocess.Popen(self.command, cwd=self.folder, stdout=quiet, stderr=quiet)
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        shutil.rmtree(self.folder, ignore_errors=True)

    def kill(self) -> None:
        run("kill", "-9", self.process.pid, *self.children())
        self.process.wait()

    def children(self) -> list[int]:
        lists = Path(f"/proc/{self.process.pid}/task").glob("*/children")
        return [int(pid) for it in lists for pid in it.read_text().split()]

    def pids(self) -> list[int]:
        """Valkey's children are left out: they are forks, which share most of its memory."""
        return [self.process.pid, *([] if VALKEY in self.command else self.children())]

    def ready(self) -> Address:
        wait_for("a server", lambda: Connection(self.address).ask("SET", "ready", "yes"))
        return self.address


@contextlib.contextmanager
def alone(disk: Disk, program: str, subnet: str, *flags: str) -> Iterator[Address]:
    with Server(disk, program, f"{subnet}.1", *flags) as server:
        yield server.ready()


@contextlib.contextmanager
def replicated_valkey(disk: Disk, subnet: str) -> Iterator[Address]:
    flags = [*DURABLE, "--repl-diskless-sync-delay", "0"]
    with alone(disk, VALKEY, subnet, *flags) as primary, contextlib.ExitStack() as stack:
        follows = ["--replicaof", *map(str, primary)]
        for host in [2, 3]:
            stack.enter_context(Server(disk, VALKEY, f"{subnet}.{host}", *flags, *follows))
        client = Connection(primary)
        client.ask("SET", "ready", "yes")
        wait_for("the replicas", lambda: client.ask("WAITAOF", 1, 2, 100) == [1, 2])
        yield primary


@contextlib.contextmanager
def three_hosts(disk: Disk, program: str, subnet: str) -> Iterator[Address]:
    """Yields the address that Sentinel names."""
    hosts = [f"{subnet}.{host}" for host in [1, 2, 3]]
    flags = ["--join", ",".join(hosts), "--sentinel-port", "26379"]
    first, *others = [Server(disk, program, host, "--ip", host, *flags) for host in hosts]
    data = first.folder / "store-data"

    def has_voters() -> bool:
        return run(program, "config", "get", "voters", "--dir", data).strip() == "3"

    with first, contextlib.ExitStack() as stack:
        wait_for("the key", (data / "cluster.key").exists)
        for other in others:
            (other.folder / data.name).mkdir(mode=0o700)
            shutil.copy(data / "cluster.key", other.folder / data.name)
            stack.enter_context(other)
        wait_for("three voters", has_voters)
        wait_for("a master", lambda: master((hosts[0], 26379)))
        yield master((hosts[0], 26379))

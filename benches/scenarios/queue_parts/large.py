"""The longest string, element and message: their times, and what they cost nodes and others."""

import argparse
import contextlib
import multiprocessing
import os
import time
from collections.abc import Callable
from multiprocessing.connection import Connection as Pipe
from pathlib import Path

from .connection import Address, Connection, check, encode
from .systems import BALANCER, SINGLE_VALKEY, store, valkey
from .tables import head, row

MIB = 1 << 20
Step = tuple[str, Callable[[], object]]


def send(client: Connection, command: str, value: bytes) -> object:
    client.socket.sendall(b"*3" + encode(command, "large")[2:] + b"$%d\r\n" % len(value))
    client.socket.sendall(value)
    client.socket.sendall(b"\r\n")
    return client.reply()


def receive(client: Connection, value: bytes, *words: object) -> None:
    """Sends a command, if there is one, and reads a reply that ends with the value."""
    if words:
        client.send(*words)
    while (line := client.replies.readline()) != b"$%d\r\n" % len(value):
        check(line if line[:1] in (b"-", b"") else None, None)
    check(client.replies.read(len(value)) == value, True)
    client.replies.readline()


def string(address: Address, value: bytes) -> list[Step]:
    client = Connection(address)
    return [
        ("SET", lambda: check(send(client, "SET", value), "OK")),
        ("GET", lambda: receive(client, value, "GET", "large")),
    ]


def element(address: Address, value: bytes) -> list[Step]:
    client = Connection(address)
    return [
        ("RPUSH", lambda: check(send(client, "RPUSH", value), 1)),
        ("BRPOP", lambda: receive(client, value, "BRPOP", "large", 0)),
    ]


def message(address: Address, value: bytes) -> list[Step]:
    client, subscriber = Connection(address), Connection(address)
    subscriber.ask("SUBSCRIBE", "large")

    def publish() -> None:
        check(send(client, "PUBLISH", value), 1)
        receive(subscriber, value)

    return [("PUBLISH", publish)]


def read_until_told(address: Address, pipe: Pipe) -> None:
    client, longest = Connection(address), 0.0
    while not pipe.poll(0.002):
        began = time.monotonic()
        client.ask("GET", "other")
        longest = max(longest, time.monotonic() - began)
    pipe.send(longest)


def timed(address: Address, work: Callable[[], object]) -> list[str]:
    """The seconds of the work, and those of another client's longest read meanwhile."""
    ours, theirs = multiprocessing.Pipe()
    reader = multiprocessing.Process(target=read_until_told, args=(address, theirs), daemon=True)
    reader.start()
    theirs.close()
    began = time.monotonic()
    work()
    seconds = time.monotonic() - began
    ours.send(None)
    return [f"{seconds:.1f}", f"{ours.recv():.2f}"]


def peak_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) * 1024


def large(options: argparse.Namespace) -> None:
    head("command", "MiB", "system", "seconds", "longest read", "peak memory / value", "elections")
    for steps, share in [(string, 1), (element, 4), (message, 4)]:
        mib = max(1, options.mib // share)
        value = os.urandom(MIB) * mib
        for system, address in [("store", BALANCER), ("Valkey", SINGLE_VALKEY)]:
            with contextlib.ExitStack() as stack:
                cluster = stack.enter_context(store()) if system == "store" else None
                if cluster:
                    leader = cluster.leader()
                    balancer = int(Path(cluster.folder, "lb-1/lock").read_text())
                    pids = list(dict.fromkeys([balancer, leader.pid, *cluster.pids()]))
                else:
                    unlimited = "client-output-buffer-limit pubsub 0 0 0"
                    pids = [stack.enter_context(valkey(address, unlimited)).process.pid]
                for name, work in steps(address, value):
                    times = timed(address, work)
                    peaks = ", ".join(f"{peak_bytes(pid) / len(value):.1f}" for pid in pids)
                    elections = cluster.leader().term - leader.term if cluster else ""
                    row(name, mib, system, *times, peaks, elections)
    print("\nThe peaks so far are those of the load balancer, the leader and both followers.")

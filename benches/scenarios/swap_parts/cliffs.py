"""Commands on both sides of the sizes at which a value changes its form, and a mass expiry."""

import time
from argparse import Namespace
from statistics import median

from queue_parts.connection import Connection
from queue_parts.systems import VALKEY, builds
from queue_parts.tables import Figures, table

from . import disks
from .footprint import mebibytes, pipe
from .servers import DURABLE, Server

VALUE = b"v" * 56

# How an element is added to key `a` or `b`, and the commands that are timed, in a pipeline.
COLLECTIONS = {
    "SINTER of integers": (b"SADD %b %d", ["SINTERCARD 2 a b"]),
    "HSET of two fields": (b"HSET %b %d " + VALUE, ["HSET a 0 x # x", "HSET a 0 y # y"]),
    "ZADD": (b"ZADD %b 1 %d" + VALUE, ["ZADD a 2 new", "ZREM a new"]),
    "LPUSH and RPOP": (b"RPUSH %b %d" + VALUE, ["LPUSH a new", "RPOP a"]),
}


def milliseconds(server: Server, commands: list[str]) -> float:
    def once() -> float:
        start = time.perf_counter()
        client.socket.sendall(request)
        for _ in commands:
            client.reply()
        return (time.perf_counter() - start) * 1000

    client, request = Connection(server.address), "".join(f"{it}\r\n" for it in commands).encode()
    return median(once() for _ in range(9))


def sweep(server: Server) -> Figures:
    client, figures = Connection(server.address), {}
    for name, (add, commands) in COLLECTIONS.items():
        for size in [128, 129, 500, 513]:
            client.ask("DEL", "a", "b")
            pipe(server, (add % (key, it) for key in [b"a", b"b"] for it in range(size)))
            timed = [it.replace("#", str(size - 1)) for it in commands]
            figures[f"{name}, {size} elements"] = milliseconds(server, timed * (100 // len(timed)))
    for size in [500, 600, 4000, 4200, 16_000, 17_000, 40_000, 70_000]:
        client.ask("SET", "a", "v" * size)
        timed = ["GET a", "EXPIRE a 99"] * 50
        figures[f"GET and EXPIRE, {size} bytes"] = milliseconds(server, timed)
    return figures | {"the peak so far, MiB": mebibytes(server, "VmHWM")}


def mass_expiry(server: Server) -> Figures:
    client, at_s, longest_s = Connection(server.address), int(time.time()) + 10, 0.0
    pipe(server, (b"SET key:%d value EXAT %d" % (it, at_s) for it in range(270_000)))
    time.sleep(max(0, at_s - 0.5 - time.time()))
    while (start := time.time()) < at_s + 2:
        client.ask("SET", "other", "value")
        longest_s = max(longest_s, time.time() - start)
    return {"the longest SET while 270,000 keys expire": longest_s * 1000}


def cliffs(options: Namespace) -> None:
    found = {}
    with disks.disk("plain") as disk:
        for name, program in (builds(options) | {"Valkey": VALKEY}).items():
            with Server(disk, program, "127.0.1.1", *DURABLE) as server:
                server.ready()
                found[name] = sweep(server) | mass_expiry(server)
    table("ms for a pipeline of 100", [found], has_ratios=False)

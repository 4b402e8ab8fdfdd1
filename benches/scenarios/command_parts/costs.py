"""The tables of processor time and logged bytes."""

import re
from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor

from queue_parts import systems
from queue_parts.connection import Connection, Failed
from queue_parts.tables import head, row

from .cases import BYTES_PER_ELEMENT, CALLS_PER_COPY, Case, read_cases
from .server import Server, exchange

SERVER = systems.FIRST_SERVER
ONE_SERVER = ["--servers", 1, "--threads", 1]
# These copy the whole store to a replica.
UNMEASURED = {"sync", "replconf"}
# These write it to the disk.
UNMEASURED |= {"save", "bgsave", "bgrewriteaof"}
# Its replies never end.
UNMEASURED |= {"monitor"}
# A round has calls for about so long, and at least this many.
ROUND_US = 8000
FEWEST_CALLS = 3
# It takes a while to learn the logged bytes. So several stores wait side by side.
LOGGING_STORES = 10

Sizes = tuple[int, int]


def of_every_command(options: Namespace) -> None:
    cases = read_cases()
    with systems.store(options=ONE_SERVER):
        names = set(map(str, Connection(SERVER).ask_list("COMMAND", "LIST")))
    if missing := names.difference(UNMEASURED, *(case.names() for case in cases)):
        raise Failed(f"cases.txt lacks {', '.join(sorted(missing))}")
    table(options, cases, (200, 20_000), 3 * CALLS_PER_COPY)


def of_strings(options: Namespace) -> None:
    texts = ["setbit @string {n} 1", "append @string {m}", "setrange @string {n} {m}"]
    sizes = (10_000 // BYTES_PER_ELEMENT, 100_000_000 // BYTES_PER_ELEMENT)
    table(options, [Case(text, []) for text in texts], sizes, CALLS_PER_COPY)


def table(options: Namespace, cases: list[Case], sizes: Sizes, most_calls: int) -> None:
    cases = [case for case in cases if re.match(options.only, case.text)]
    no_rewrite = "auto-aof-rewrite-percentage 0"
    with (
        systems.store(options=ONE_SERVER) as store,
        systems.valkey(systems.SINGLE_VALKEY, no_rewrite) as valkey,
    ):
        both = [Server(SERVER, store.leader().pid), Server(valkey.address, valkey.process.pid)]
        writing = Connection(SERVER).ask_list("COMMAND", "LIST", "FILTERBY", "ACLCAT", "write")
        logging = [it for it in cases if it.names().intersection(writing) or "logs" in it.marks]
        logged = logged_bytes(logging, sizes)
        head("case", "µs, small", "large", "Valkey, small", "large", "bytes, small", "large", "")
        for case in cases:
            servers = both[:1] if "ours" in case.marks else both
            small, large = (
                least_us(servers, case, size, most_calls, case in logging, options.rounds)
                for size in sizes
            )
            times = [f"{us:,.1f}" for pair in zip(small, large, strict=True) for us in pair]
            counts = [f"{count:,}" for count in logged.get(case.text, [0, 0])]
            name = " ".join([f"`{case.text}`", *case.marks])
            row(name, *[*times, "", ""][:4], *counts, verdict(small, large))


def calls_of(case: Case, wanted: int) -> int:
    return 1 if "alone" in case.marks else min(wanted, 8) if "once" in case.marks else wanted


def least_us(
    servers: list[Server], case: Case, size: int, most_calls: int, writes: bool, rounds: int
) -> list[float]:
    """The time of a call at each server. The first round finds out how many calls are needed."""
    calls = calls_of(case, FEWEST_CALLS)
    found = []
    for _ in range(1 + rounds):
        found.append([server.cost_us(case, size, calls, writes) for server in servers])
        calls = calls_of(case, max(calls, min(most_calls, int(ROUND_US / max(1, *found[-1])))))
    return [min(times) for times in zip(*found, strict=True)]


def verdict(small: list[float], large: list[float]) -> str:
    if len(small) == 1:
        return ""
    ratio = max(small[0] / small[1], large[0] / large[1])
    growth = large[0] / small[0] / max(1, large[1] / small[1])
    return ", ".join([f"{ratio:.0f} times"] * (ratio > 5) + ["grows"] * (growth > 3))


def logged_bytes(cases: list[Case], sizes: Sizes) -> dict[str, list[int]]:
    def in_own_store(share: list[Case]) -> dict[str, list[int]]:
        systems.enter_own_network()
        with systems.store(options=ONE_SERVER) as store:
            server = Server(SERVER, store.leader().pid)
            return {it.text: [logged_by(server, it, size) for size in sizes] for it in share}

    shares = filter(None, (cases[first::LOGGING_STORES] for first in range(LOGGING_STORES)))
    with ThreadPoolExecutor(LOGGING_STORES) as pool:
        return {text: it for found in pool.map(in_own_store, shares) for text, it in found.items()}


def logged_by(server: Server, case: Case, size: int) -> int:
    calls = calls_of(case, 10)
    with server.prepared(case, size, calls, True) as (link, requests):
        before = systems.logged_bytes()
        exchange(link, requests, case)
        return (systems.logged_bytes() - before) // calls

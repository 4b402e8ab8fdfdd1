"""How well a cache chooses what it keeps."""

import random
from argparse import Namespace
from collections.abc import Callable
from functools import cache
from itertools import accumulate

from queue_parts.connection import Connection
from queue_parts.tables import Figures

from .footprint import compare, mebibytes
from .servers import Server

KEYS = 4_000_000
REQUESTS = 2_400_000
AT_A_TIME = 200
VALUES = ["v" * size for size in range(10, 191)]


@cache
def zipf() -> list[int]:
    weights = list(accumulate(rank**-0.9 for rank in range(1, KEYS + 1)))
    return random.Random(1).choices(range(KEYS), cum_weights=weights, k=REQUESTS)


def case(policy: str, has_scans: bool) -> Callable[[Server], Figures]:
    """A client stores each key that it misses. A scan makes a further fifth of the requests."""
    name = policy + " with scans" * has_scans

    def measure(server: Server) -> Figures:
        client = Connection(server.address)
        client.ask("CONFIG", "SET", "maxmemory", "48mb", "maxmemory-policy", policy)
        misses = 0
        for start in range(0, REQUESTS, AT_A_TIME):
            keys = zipf()[start : start + AT_A_TIME]
            found = client.ask_list("MGET", *keys)
            missed = [key for key, value in zip(keys, found, strict=True) if value is None]
            misses += len(missed) * (start >= REQUESTS // 2)
            missed += range(KEYS + start, KEYS + start + AT_A_TIME // 5 * has_scans)
            pairs = ((key, VALUES[key % len(VALUES)]) for key in missed)
            client.ask("MSET", "last", start, *(word for pair in pairs for word in pair))
        percent = 200 * misses / REQUESTS
        return {f"{name}: percent of misses": percent, f"{name}: resident MiB": mebibytes(server)}

    measure.__name__ = name
    return measure


def misses(options: Namespace) -> None:
    zipf()
    cases = (case(f"allkeys-{it}", scans) for it in ["lru", "lfu"] for scans in [False, True])
    compare("a cache of 48 MiB", options, *cases)

"""Plays one trace against several caches at the same pace."""

import time
from collections.abc import Sequence

from queue_parts.connection import Address, Connection

from .traces import Request, Trace

BATCH = 50


class Cache:
    """A client that stores each key that it misses."""

    def __init__(self, address: Address, policy: str, limit_bytes: int) -> None:
        self.client = Connection(address)
        # Valkey counts about 1 MB of its own against the limit. That is negligible in a real cache,
        # but would be a handicap in these small ones. It allocates a part of that memory at the
        # first use of each command, so use them all before measuring.
        self.hits = 0
        self.play([Request(key) for key in range(BATCH)])
        self.client.ask("CONFIG", "SET", "maxmemory-policy", policy)
        self.client.ask("INFO")
        self.client.ask("FLUSHALL", "SYNC")
        limit_bytes += int(self.client.info("used_memory"))
        self.client.ask("CONFIG", "SET", "maxmemory", limit_bytes)

    def find_missing(self, batch: Sequence[Request]) -> list[Request]:
        # STRLEN counts as a use like GET, but fills no reply buffer, which Valkey would count.
        self.client.socket.sendall(b"".join(b"STRLEN key:%d\r\n" % it.key for it in batch))
        return [request for request in batch if self.client.reply() == 0]

    def play(self, batch: Sequence[Request]) -> None:
        missing = self.find_missing(batch)
        self.hits += len(batch) - len(missing)
        stored = dict.fromkeys(missing)
        for key, value_bytes, ttl_s in stored:
            expiry = ["EX", ttl_s] if ttl_s else []
            self.client.send("SET", f"key:{key}", "v" * value_bytes, *expiry)
        for _ in stored:
            self.client.reply()

    def count_evicted(self, stored: Sequence[Request]) -> int:
        return sum(len(self.find_missing(batch)) for batch in batches(stored))


def batches(requests: Sequence[Request]) -> list[Sequence[Request]]:
    return [requests[start : start + BATCH] for start in range(0, len(requests), BATCH)]


def hit_rates(trace: Trace, caches: Sequence[Cache], seconds: float) -> list[float]:
    """Returns the percentage of hits for each cache.

    The servers record the last use of a key in seconds, so hit rates depend on the pace. Each batch
    therefore goes to all caches before the next one, and the trace takes at least `seconds`.
    """
    warm_up = batches(trace.warm_up)
    all_batches = warm_up + batches(trace.measured)
    start = time.monotonic()
    for number, batch in enumerate(all_batches):
        time.sleep(max(0, start + seconds * number / len(all_batches) - time.monotonic()))
        for cache in caches:
            if number == len(warm_up):
                cache.hits = 0
            cache.play(batch)
    return [100 * cache.hits / len(trace.measured) for cache in caches]

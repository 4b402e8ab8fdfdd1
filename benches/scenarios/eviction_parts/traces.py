"""Seeded sequences of cache requests. Each one is several times larger than its cache."""

import random
from collections.abc import Callable, Iterable
from itertools import accumulate
from typing import NamedTuple

MIB = 1 << 20
VALUE_BYTES = 1000
DAY_S = 24 * 3600
# About this many values of the default size fit into a cache of the default size.
CAPACITY = 3800


class Request(NamedTuple):
    """A read of a key. After a miss, the client stores the key with this size and TTL."""

    key: int
    value_bytes: int = VALUE_BYTES
    # 0 means no TTL. No TTL is so short that a key expires during a trace.
    ttl_s: int = DAY_S


class Trace(NamedTuple):
    """Only the `measured` requests count towards the hit rate."""

    warm_up: list[Request]
    measured: list[Request]
    limit_bytes: int = 4 * MIB


def requests(keys: Iterable[int]) -> list[Request]:
    return [Request(key) for key in keys]


def zipf_keys(rng: random.Random, keys: int, count: int, first: int = 0) -> list[int]:
    weights = list(accumulate(rank**-0.9 for rank in range(1, keys + 1)))
    return rng.choices(range(first, first + keys), cum_weights=weights, k=count)


def split(all_requests: list[Request], limit_bytes: int = 4 * MIB) -> Trace:
    """Uses the first third of the requests to fill the cache."""
    third = len(all_requests) // 3
    return Trace(all_requests[:third], all_requests[third:], limit_bytes)


def zipf(rng: random.Random) -> Trace:
    """stable popularity, by Zipf's distribution"""
    return split(requests(zipf_keys(rng, 10 * CAPACITY, 36_000)))


def newcomers(_: random.Random) -> Trace:
    """8 MiB of keys that were read twice, then ten rounds through 2,000 others"""
    groups = (range(first, first + 100) for first in range(0, 8000, 100))
    old = [key for group in groups for key in [*group] * 3]
    return Trace(requests(old), requests([*range(10_000, 12_000)] * 10), 8 * MIB)


def shift(rng: random.Random) -> Trace:
    """a working set of 70% of the cache, which is replaced twice"""
    size = CAPACITY * 7 // 10
    phases = (range(phase * size, (phase + 1) * size) for phase in range(3))
    return split(requests(key for keys in phases for key in rng.choices(keys, k=15_000)))


def drift(rng: random.Random) -> Trace:
    """new keys appear all the time, and are read less often as they age"""
    ages = (int(rng.expovariate(2 / CAPACITY)) for _ in range(36_000))
    return split(requests(100_000 + now // 4 - age for now, age in enumerate(ages)))


def scans(rng: random.Random) -> Trace:
    """Zipf's distribution, interrupted by scans of new keys that are larger than the cache"""
    keys: list[int] = []
    for first in range(100_000, 400_000, 100_000):
        keys += range(first, first + CAPACITY * 5 // 4)
        keys += zipf_keys(rng, 2 * CAPACITY, 8000)
    return split(requests(keys))


def loop(_: random.Random) -> Trace:
    """a repeated scan of keys that take 125% of the cache"""
    return split(requests([*range(CAPACITY * 5 // 4)] * 6))


def sizes(rng: random.Random) -> Trace:
    """Zipf's distribution, with values of 50 bytes to 1 MB"""
    # Each tenfold size is about three times rarer, so the few large values take most of the memory.
    value_bytes = [min(int(50 * rng.paretovariate(0.55)), 10**6) for _ in range(20_000)]
    keys = zipf_keys(rng, len(value_bytes), 30_000)
    return split([Request(key, value_bytes[key]) for key in keys], 16 * MIB)


def ttls(rng: random.Random) -> Trace:
    """Zipf's distribution, with TTLs of an hour to 30 days. 40% of the cache has no TTL"""
    count = 10 * CAPACITY
    ttls_s = [rng.randrange(3600, 30 * DAY_S) for _ in range(count)]
    permanent = rng.sample(range(count), CAPACITY * 4 // 10)
    for key in permanent:
        ttls_s[key] = 0
    keys = permanent + zipf_keys(rng, count, 36_000)
    return split([Request(key, ttl_s=ttls_s[key]) for key in keys])


def rare_ttls(rng: random.Random) -> Trace:
    """90% of the cache has no TTL and is not read. The other keys follow Zipf's distribution"""
    permanent = [Request(100_000 + key, ttl_s=0) for key in range(2 * CAPACITY * 9 // 10)]
    return Trace(permanent, requests(zipf_keys(rng, CAPACITY, 20_000)), 8 * MIB)


ALL: dict[str, Callable[[random.Random], Trace]] = {
    make.__name__: make
    for make in [zipf, newcomers, shift, drift, scans, loop, sizes, ttls, rare_ttls]
}

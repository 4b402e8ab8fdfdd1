"""The moving window of `limits` admits exactly its limit, of hits at two load balancers at once."""

import os
from concurrent.futures import ThreadPoolExecutor

from ledger import URL, check, rounds, say
from limits import parse, storage, strategies

HITS, LIMIT = 10, parse("7/day")
limiters = [
    strategies.MovingWindowRateLimiter(storage.storage_from_string(url))
    for url in [URL, os.environ["OTHER_URL"]]
]

with ThreadPoolExecutor(2) as pool:
    for user in rounds():
        for _ in range(LIMIT.amount):
            say("expect", user)
        for hit in [pool.submit(limiters[hit % 2].hit, LIMIT, user) for hit in range(HITS)]:
            if hit.result():
                say("did", user)
        check(limiters[0].get_window_stats(LIMIT, user).remaining, 0)

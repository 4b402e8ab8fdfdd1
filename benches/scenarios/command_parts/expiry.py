"""How long a read waits while many other keys expire in the same millisecond."""

import time
from argparse import Namespace

from queue_parts.connection import Address, Connection, check
from queue_parts.tables import Figures, beside_valkey

KEYS = 190_000
FILL = "for n = ARGV[1], ARGV[1] + 999 do redis.call('SET', 'key:'..n, n, 'PXAT', ARGV[2]) end"


def longest_read(address: Address, storing_s: float = 3) -> Figures:
    connection = Connection(address)
    connection.ask("SET", "other", "1")
    deadline = time.time() + storing_s
    for first in range(0, KEYS, 1000):
        connection.ask("EVAL", FILL, 0, first, int(deadline * 1000))
    if (left := deadline - 0.1 - time.time()) < 0:
        return longest_read(address, 2 * storing_s)
    time.sleep(left)
    longest = 0.0
    while (began := time.time()) < deadline + 1.5:
        check(connection.ask("GET", "other"), "1")
        longest = max(longest, time.time() - began)
    check(connection.ask("GET", "key:0"), None)
    return {"the longest GET of another key, ms": longest * 1000}


def measure(options: Namespace) -> None:
    beside_valkey(f"while {KEYS:,} keys expire", options, longest_read)

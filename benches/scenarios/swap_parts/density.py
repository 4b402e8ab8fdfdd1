"""The resident bytes for each further key or element."""

import time
from argparse import Namespace
from collections.abc import Callable

from queue_parts.tables import Figures

from .footprint import compare, mebibytes, pipe
from .servers import Server

DAYS_30_S = 30 * 24 * 3600
FIELDS = b"name ann%d city berlin plan basic visits 17 language en seen 1700000000"


def scattered(number: int, end: int) -> int:
    return number * 2_654_435_761 % 2**32 % end


def plain(number: int) -> bytes:
    return b"SET key:%012d %032d" % (number, number)


def spread(number: int) -> bytes:
    return plain(number) + b" EX %d" % (3600 + scattered(number, DAYS_30_S))


def varied(number: int) -> bytes:
    return b"SET key:%012d %b EX 3600" % (number, b"v" * (10 + scattered(number, 191)))


def pages(number: int) -> bytes:
    return b"SET key:%012d %b" % (number, b"v" * (300 + scattered(number, 1701)))


def hashes(number: int) -> bytes:
    return b"HSET key:%012d " % number + FIELDS % (number % 1000)


def integers(number: int) -> bytes:
    members = (b"%d" % scattered(50 * number + it, 10**9) for it in range(50))
    return b"SADD key:%012d " % (number // 2) + b" ".join(members)


def stream(number: int) -> bytes:
    return b"XADD stream * " + FIELDS % (number % 1000)


# With the elements of a command.
KINDS: dict[str, tuple[Callable[[int], bytes], int]] = {
    "a key of 16 bytes with a value of 32": (plain, 1),
    "the same, with deadlines spread over 30 days": (spread, 1),
    "values of 10 to 200 bytes with a deadline": (varied, 1),
    "values of 300 to 2,000 bytes": (pages, 1),
    "a hash of six fields": (hashes, 1),
    "an integer in a set of 100": (integers, 50),
    "a stream's entry of six fields": (stream, 1),
}


def density(options: Namespace) -> None:
    def case(name: str) -> Callable[[Server], Figures]:
        command, elements = KINDS[name]
        count = options.keys // min(elements, 10)

        def measure(server: Server) -> Figures:
            sizes = []
            for numbers in [range(count // 4), range(count // 4, count)]:
                pipe(server, map(command, numbers))
                time.sleep(12)
                sizes.append(mebibytes(server))
            return {name: (sizes[1] - sizes[0]) * 2**20 / (len(numbers) * elements)}

        measure.__name__ = name
        return measure

    compare("bytes for each further one", options, *map(case, KINDS))

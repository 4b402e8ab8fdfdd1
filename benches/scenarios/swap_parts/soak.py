"""A light load of all kinds, whose data stay the same in size. So must memory and disk."""

import random
import time
from argparse import Namespace

from queue_parts.systems import run
from queue_parts.tables import Figures

from .footprint import compare, mebibytes, pipe
from .servers import Server

SCRIPT = b"EVAL \"return redis.call('INCR', KEYS[1])\" 1 count:%d"
COMMANDS = [
    b"SET session:%d @ EX 30",
    b"SET page:%d @",
    b"GET page:%d",
    b"DEL page:%d",
    b"HSET hash %d @",
    b"ZADD ranks 1 %d",
    b"LPUSH queue %d@",
    b"LTRIM queue 0 %d",
    b"XADD stream MAXLEN 1000 * %d @",
    b"PUBLISH news:%d @",
    SCRIPT,
]


def soak(options: Namespace) -> None:
    def measure(server: Server) -> Figures:
        rng, figures, start = random.Random(1), {}, time.monotonic()
        for minute in range(1, options.minutes + 1):
            while time.monotonic() < start + 60 * minute:
                filled = (it % rng.randrange(2000) for it in COMMANDS * 10)
                pipe(server, (it.replace(b"@", b"v" * rng.randint(1, 400)) for it in filled))
                time.sleep(0.2)
            if minute % 10 == 0:
                disk_bytes = int(run("du", "-sB1", server.folder).split()[0])
                figures[f"resident after {minute} minutes"] = mebibytes(server)
                figures[f"disk after {minute} minutes"] = disk_bytes / 2**20
        return figures

    compare("MiB under 500 commands a second", options, measure)

"""A consumer group with redis-py. With a name as its argument, this is a consumer."""

import signal
import sys
import threading
import time

from ledger import URL, check, rounds, say
from redis import Redis

STREAM, GROUP = "orders", "packers"
redis = Redis.from_url(URL)


def consume(name):
    stopped = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stopped.set())
    while not redis.exists(STREAM):
        time.sleep(0.1)
    last = -1
    while not stopped.is_set():
        for _, entries in redis.xreadgroup(GROUP, name, {STREAM: ">"}, count=2, block=1000):
            for entry, fields in entries:
                number = int(fields[b"number"])
                assert number > last, f"{number} after {last}"
                last = number
                say("did", number)
                check(redis.xack(STREAM, GROUP, entry), 1)


def produce():
    redis.xgroup_create(STREAM, GROUP, mkstream=True)
    added = 0
    for _ in rounds():
        for _ in range(5):
            say("expect", added)
            redis.xadd(STREAM, {"number": added})
            added += 1
        while (group := redis.xinfo_groups(STREAM)[0])["lag"] or group["pending"]:
            time.sleep(0.02)
        check((group["entries-read"], redis.xlen(STREAM)), (added, added))


connection = redis.client_id()
if sys.argv[1:]:
    consume(sys.argv[1])
else:
    produce()
check(redis.client_id(), connection)

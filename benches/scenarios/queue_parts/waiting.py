"""Waiters and subscribers, without a library."""

import json
import os
import select
import time
from argparse import Namespace
from statistics import median

from .connection import Address, Connection, Failed, check, encode
from .systems import BALANCER, CLIENT, background, run, store, wait_for
from .tables import Figures, beside_valkey, compare, head

VALUE = "x" * 100
# In this time, a waiter gets to wait. A SET follows the same pause, so both find a system at rest.
PAUSE_S = 0.002


def wake(options: Namespace) -> None:
    def measure(address: Address) -> Figures:
        producer, waiter = Connection(address), Connection(address)
        sets, wakes = [], []
        for _ in range(options.pushes):
            waiter.send("BRPOP", "jobs", 0)
            time.sleep(PAUSE_S)
            began = time.perf_counter()
            producer.send("LPUSH", "jobs", VALUE)
            check(waiter.reply(), ["jobs", VALUE])
            wakes.append(time.perf_counter() - began)
            check(producer.reply(), 1)
            time.sleep(PAUSE_S)
            began = time.perf_counter()
            check(producer.ask("SET", "key", VALUE), "OK")
            sets.append(time.perf_counter() - began)
        return {
            "SET, µs": median(sets) * 1e6,
            "from a push to the waiter's reply, µs": median(wakes) * 1e6,
            "the same, in SETs": median(wakes) / median(sets),
        }

    beside_valkey("median", options, measure)


def sets_per_second(seconds: int) -> float:
    times = ["--duration", f"{seconds}s", "--warmup", "500ms"]
    load = ["--lb", f"{BALANCER[0]}:{BALANCER[1]}", "--redis", "--json", "--keep"]
    report = json.loads(run(CLIENT, "bench", *load, *times))
    check(report["errors"], {})
    return float(report["ops_per_s"])


def sets_beside_waiters(count: int, seconds: int) -> float:
    control = Connection(BALANCER)
    waiters = [Connection(BALANCER) for _ in range(count)]
    for number, waiter in enumerate(waiters):
        waiter.send("BRPOP", f"quiet:{number}", 0)
    wait_for("all to wait", lambda: control.info("blocked_clients") == str(count))
    rate = sets_per_second(seconds)
    # This proves that each has waited to the end.
    for number in range(count):
        control.send("LPUSH", f"quiet:{number}", "end")
    for number, waiter in enumerate(waiters):
        check(control.reply(), 1)
        check(waiter.reply(), [f"quiet:{number}", "end"])
    return rate


def idle(options: Namespace) -> None:
    beside, alone = [], []
    with store():
        # This makes the keys, and fills the history.
        sets_per_second(options.seconds)
        before = sets_per_second(options.seconds)
        for _ in range(options.rounds):
            beside.append(sets_beside_waiters(options.waiters, options.seconds))
            after = sets_per_second(options.seconds)
            alone.append((before + after) / 2)
            before = after
    head("per second", f"with {options.waiters:,} waiters", "without", "ratio")
    compare("sets of 50 connections", beside, alone)


def deliveries_per_second(address: Address, count: int, publishers: int, messages: int) -> float:
    """Subscribers only count bytes, so that they leave the processors to the server."""
    subscribers = [Connection(address) for _ in range(count)]
    for subscriber in subscribers:
        subscriber.send("SUBSCRIBE", "news")
    for subscriber in subscribers:
        check(subscriber.reply(), ["subscribe", "news", 1])
    size = messages * len(encode("message", "news", VALUE))
    missing = {subscriber.socket.fileno(): size for subscriber in subscribers}
    buffers = [bytearray(1 << 20)]
    load = ["-h", address[0], "-p", address[1], "-c", publishers, "-n", messages]
    with select.epoll() as poll:
        for descriptor in missing:
            poll.register(descriptor, select.EPOLLIN)
        began = time.perf_counter()
        with background("redis-benchmark", *load, "PUBLISH", "news", VALUE):
            while any(missing.values()):
                if not (ready := poll.poll(30)):
                    raise Failed(f"subscribers lack up to {max(missing.values())} bytes")
                for descriptor, _ in ready:
                    received = os.readv(descriptor, buffers)
                    missing[descriptor] -= received
                    if not received or missing[descriptor] < 0:
                        raise Failed("a subscriber was disconnected, or has got too much")
            return count * messages / (time.perf_counter() - began)


def fanout(options: Namespace) -> None:
    def measure(address: Address) -> Figures:
        count, messages = options.subscribers, options.messages
        return {
            "50 publishers": deliveries_per_second(address, count, 50, messages),
            "1 publisher": deliveries_per_second(address, count, 1, max(messages // 25, 1)),
        }

    title = f"messages per second, at {options.subscribers:,} subscribers together"
    beside_valkey(title, options, measure)

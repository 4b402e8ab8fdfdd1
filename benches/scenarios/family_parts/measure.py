"""Prepares, verifies and times one load on every system."""

import contextlib
import json
import re
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from command_parts.cases import Case
from command_parts.server import END, exchange
from queue_parts.connection import Connection, Failed, encode
from queue_parts.systems import VALKEY
from swap_parts.rates import send

from .loads import PIPELINE, Load, preparation
from .systems import System

# Unlike redis-benchmark, this generator can send sequences of commands and sequential numbers.
VALKEY_BENCHMARK = str(Path(VALKEY).with_name("valkey-benchmark"))
# A calibration run must last this share of a round for its rate to be used.
CALIBRATION_SHARE = 0.1
# Counters of INFO that no load may increase. The generators exit at an error reply, but they do
# not notice a miss, or an error inside the reply to EXEC.
FAILURE_COUNTERS = ["total_error_replies", "keyspace_misses"]


class Sample(NamedTuple):
    commands_per_second: float
    cpu_us_per_command: float


def needs_valkey_benchmark(load: Load) -> bool:
    return load.sequential or len(load.commands_for(0)) > 1


def prepare(load: Load, system: System, requests: int) -> None:
    connection = Connection(system.address)
    connection.ask("FLUSHALL", "SYNC")
    for batch in preparation(load, requests if load.consumes_data() else 0):
        exchange(connection.socket, batch + encode("PING", END), Case("preparing", []))


@contextlib.contextmanager
def subscribed(load: Load, system: System) -> Iterator[None]:
    """Runs the load's subscriber, if it has one. The subscriber discards messages unparsed."""
    if not load.subscriber:
        yield
        return
    connection = Connection(system.address)
    connection.ask("SUBSCRIBE", load.subscriber)
    connection.socket.settimeout(None)

    def discard() -> None:
        with contextlib.suppress(OSError):
            while connection.socket.recv(1 << 20):
                pass

    reader = threading.Thread(target=discard)
    reader.start()
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            connection.socket.shutdown(socket.SHUT_RDWR)
        reader.join()


def probe(load: Load, system: System, item: int) -> str:
    """Sends the load's command for one item, and returns the checked reply as JSON."""
    connection = Connection(system.address)
    replies = [connection.ask(*command) for command in load.commands_for(item)]
    reply = json.dumps(replies[-1], separators=(",", ":"))
    if not re.fullmatch(load.expect, reply):
        raise Failed(f"the reply {reply:.200} does not match {load.expect}")
    return reply


@contextlib.contextmanager
def naming_failures(load: Load, system: System) -> Iterator[None]:
    try:
        yield
    except (Failed, OSError) as error:
        raise Failed(f"{load.name}, on {system.name}: {error}") from error


def verify(load: Load, systems: list[System]) -> None:
    """Prepares each system, and compares the replies for the first and the last item."""
    replies = {}
    for system in systems:
        with naming_failures(load, system), subscribed(load, system):
            prepare(load, system, requests=2)
            last = 1 if load.consumes_data() else load.keys - 1
            replies[system.name] = " ".join(probe(load, system, item) for item in [0, last])
    if not load.varies and len(set(replies.values())) > 1:
        listed = "".join(f"\n{name}: {reply:.200}" for name, reply in replies.items())
        raise Failed(f"{load.name}: the systems reply differently:{listed}")


def failure_counts(system: System) -> dict[str, int]:
    connection = Connection(system.address)
    return {name: int(connection.info(name)) for name in FAILURE_COUNTERS}


def generate(load: Load, system: System, requests: int) -> float:
    """Runs the generator, and returns the rate. Each command of a sequence is one request."""
    program = VALKEY_BENCHMARK if needs_valkey_benchmark(load) else "redis-benchmark"
    arguments = ["--sequential"] * load.sequential + load.generator_arguments()
    keys = requests if load.sequential else load.keys
    figures = send(arguments, load.connections, PIPELINE, system.address, requests, keys, program)
    return figures["rps"]


def sample(load: Load, system: System, requests: int, prepared_requests: int) -> Sample:
    """Times `requests` requests, on data that is sufficient for `prepared_requests`."""
    with naming_failures(load, system), subscribed(load, system):
        if load.grows or load.consumes_data():
            prepare(load, system, prepared_requests)
        failures = failure_counts(system)
        system.wait_until_idle()
        before_us = system.cpu_us()
        rate = generate(load, system, requests)
        # Charge deferred work to this load, and keep it from slowing down the next system.
        system.wait_until_idle()
        cpu_us = system.cpu_us() - before_us
        for name, count in failure_counts(system).items():
            if count != failures[name]:
                raise Failed(f"{name} in INFO rose by {count - failures[name]} during the load")
        # If the command still finds an element now, then no timed pop found an empty collection.
        probe(load, system, requests if load.sequential else 0)
    return Sample(rate, cpu_us / requests)


def full_pipelines(load: Load, requests: float) -> int:
    """Rounds a request count to a multiple of the requests that are in flight at once."""
    in_flight = load.connections * PIPELINE * len(load.commands_for(0))
    return max(1, round(requests / in_flight)) * in_flight


def calibrate(load: Load, system: System, seconds: float) -> int:
    """Returns the number of requests that take about `seconds` on this system."""
    requests = full_pipelines(load, 100)
    target_s = CALIBRATION_SHARE * seconds
    while True:
        # The generators count milliseconds, and report an infinite rate for a shorter run.
        rate = min(sample(load, system, requests, requests).commands_per_second, requests * 1000)
        if requests / rate >= target_s:
            return full_pipelines(load, rate * seconds)
        requests = full_pipelines(load, max(2 * requests, 2 * rate * target_s))


def measure(
    load: Load, systems: list[System], rounds: int, seconds: float
) -> dict[str, list[Sample]]:
    """Returns one sample per round for each system's name."""
    verify(load, systems)
    for system in systems:
        system.wait_until_idle()
    # Each system has its own count, because their rates can differ by orders of magnitude. They
    # all get the data for the largest count, so that they start from the same state.
    requests = {system.name: calibrate(load, system, seconds) for system in systems}
    largest = max(requests.values())
    samples: dict[str, list[Sample]] = {system.name: [] for system in systems}
    for number in range(rounds):
        for system in reversed(systems) if number % 2 else systems:
            samples[system.name].append(sample(load, system, requests[system.name], largest))
    return samples

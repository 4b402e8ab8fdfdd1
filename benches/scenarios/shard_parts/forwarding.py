"""Compares requests that a load balancer forwards to other shards with direct ones.

    cargo build --release
    benches/run forwarding
    benches/run forwarding --rounds 3 --seconds 0.25 --before old=../old/target/release/store

`client bench` sends GET and SET of 100 bytes to one load balancer, in both protocols. The targets
alternate within each round:

no shards    a cluster without shards; each --before adds such a cluster of another build
own shard    the load balancer of the shard that has database 0 as a whole
other shard  the load balancer of the other shard of that deployment, which forwards every request
spread       a deployment of two shards with a spread database 0, where half the keys are forwarded

Each shard has three servers. A ratio compares a target with `no shards`, and is the median of the
rounds' ratios, followed by their range. All nodes share this machine, so the rates show the total
CPU time of a request rather than the capacity of several machines.

The latency is the median on one connection. Its table has one more target, `leader`, which is the
leader's own port in the cluster without shards. The difference between `no shards` and `leader` is
the cost of one round trip between nodes.

STORE_PROGRAMS names another directory with `store` and `client`. The benchmark needs root, for a
network namespace. It leaves no processes and no data behind.
"""

import argparse
import contextlib
import json
from statistics import median
from typing import Any, NamedTuple

from queue_parts.connection import Address, Connection, Failed
from queue_parts.runner import run_parts
from queue_parts.systems import BALANCER, CLIENT, STORE, add_builds, builds, run, store
from queue_parts.tables import head, middle, ratio, row

DIRECT = "no shards"
KEYS = 10_000
PROTOCOLS = {"Redis": ["--redis"], "memcached": []}
# `store up` puts the ports of the second shard this far above those of the first.
SHARD_PORT_STEP = 10

# The options of `client bench` that select each target.
Targets = dict[str, list[str]]


class Load(NamedTuple):
    protocol: str
    operation: str
    connections: int
    pipeline: int

    def title(self) -> str:
        pipeline = f", pipeline {self.pipeline}" if self.pipeline > 1 else ""
        return f"{self.protocol} {self.operation.upper()}{pipeline}"

    def send(self, target: list[str], *options: object) -> dict[str, Any]:
        shape = ["--op", self.operation, "-c", self.connections, "-p", self.pipeline]
        data = ["--keys", KEYS, "--keep", *PROTOCOLS[self.protocol]]
        printed = run(CLIENT, "bench", "--json", *target, *shape, *data, *options)
        report: dict[str, Any] = json.loads(printed)
        if report["errors"] or not report["ops"] or report["hit_rate"] not in (None, 1):
            raise Failed(f"{self.title()} with {' '.join(target)} has errors or misses: {printed}")
        return report


def at(address: Address, option: str = "--server") -> list[str]:
    return [option, f"{address[0]}:{address[1]}"]


def start_targets(stack: contextlib.ExitStack, programs: dict[str, str]) -> Targets:
    host, port = BALANCER
    whole, spread = (host, port + 100), (host, port + 200)
    stack.enter_context(store())
    for address, command in [
        (whole, ["move", "--database", "0", "--to", "2"]),
        (spread, ["spread", "--force"]),
    ]:
        # A cluster that exists before it gets shards does not serve cluster clients.
        deployment = stack.enter_context(store(balancer=address))
        deployment.command("up", "--shards", 2)
        deployment.command("shards", *command)
        if "cluster_enabled:0" not in str(Connection(address).ask("INFO", "cluster")):
            raise Failed("the deployment redirects its clients instead of forwarding")
    targets = {
        DIRECT: at(BALANCER),
        "own shard": at((host, whole[1] + SHARD_PORT_STEP)),
        "other shard": at(whole),
        "spread": at(spread),
    }
    earlier = [(name, program) for name, program in programs.items() if name != "store"]
    for number, (name, program) in enumerate(earlier, 3):
        address = (host, port + 100 * number)
        stack.enter_context(store(program, balancer=address))
        targets[name] = at(address)
    return targets


def measure(
    load: Load, targets: Targets, options: argparse.Namespace
) -> dict[str, list[dict[str, Any]]]:
    """Returns the report of each round for each target."""
    milliseconds = max(1, round(options.seconds * 1000))
    times = ["--duration", f"{milliseconds}ms", "--warmup", f"{milliseconds // 5}ms"]
    reports: dict[str, list[dict[str, Any]]] = {name: [] for name in targets}
    for number in range(options.rounds):
        for name in reversed(targets) if number % 2 else targets:
            reports[name].append(load.send(targets[name], "--no-prefill", *times))
    return reports


def print_rates(targets: Targets, options: argparse.Namespace) -> None:
    others = [name for name in targets if name != DIRECT]
    head("per second, 50 connections", *targets, *(f"{name} / {DIRECT}" for name in others))
    for protocol in options.protocols:
        for operation, pipeline in [("set", 16), ("get", 16), ("set", 1), ("get", 1)]:
            load = Load(protocol, operation, 50, pipeline)
            reports = measure(load, targets, options)
            rates = {name: [it["ops_per_s"] for it in reports[name]] for name in targets}
            ratios = (ratio(rates[name], rates[DIRECT]) for name in others)
            row(load.title(), *map(middle, rates.values()), *ratios)


def print_latencies(targets: Targets, options: argparse.Namespace) -> None:
    others = [name for name in targets if name != DIRECT]
    head("µs, one connection", *targets, *(f"{name} − {DIRECT}" for name in others))
    for protocol in options.protocols:
        for operation in ["set", "get"]:
            load = Load(protocol, operation, 1, 1)
            reports = measure(load, targets, options)
            times = {name: [it["latency_us"]["p50"] for it in reports[name]] for name in targets}
            pairs = (zip(times[name], times[DIRECT], strict=True) for name in others)
            added = (f"{median(one - direct for one, direct in it):+,.0f}" for it in pairs)
            row(load.title(), *map(middle, times.values()), *added)


def compare(options: argparse.Namespace) -> None:
    with contextlib.ExitStack() as stack:
        targets = start_targets(stack, builds(options))
        for target in targets.values():
            for protocol in options.protocols:
                Load(protocol, "set", 50, 16).send(target, "--prefill", "--requests", 1)
        print_rates(targets, options)
        print()
        # With --lb, `client bench` connects to the leader.
        print_latencies(targets | {"leader": at(BALANCER, "--lb")}, options)


def main() -> None:
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser("benches/run forwarding", None, __doc__, formatter_class=raw)
    parser.add_argument("--rounds", type=int, default=5, help="turns of each target (5)")
    text = "length of one target's turn at one load (1)"
    parser.add_argument("--seconds", type=float, default=1, help=text)
    parser.add_argument("--protocol", choices=PROTOCOLS, help="this one alone")
    add_builds(parser)
    options = parser.parse_args()
    if options.rounds < 1 or not 0 < options.seconds <= 3600:
        parser.error("--rounds must be at least 1, and --seconds above 0 and at most 3600")
    if taken := set(builds(options)) & {DIRECT, "own shard", "other shard", "spread", "leader"}:
        parser.error(f"the name {taken.pop()} is taken: choose another with --before NAME=STORE")
    options.protocols = [options.protocol] if options.protocol else list(PROTOCOLS)
    options.parts = ["forwarding"]
    run_parts({"forwarding": compare}, options, STORE, CLIENT, *builds(options).values())


main()

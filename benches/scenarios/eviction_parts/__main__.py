"""Compares the hit rates of `store redis-server` and Valkey under each eviction policy.

    cargo build --release
    .ci/install
    benches/run eviction [TRACE...] [--policy POLICY]...

Valkey has no `lrm` policies, so those are compared with Redis 8. The run fails if the store's hit
rate is more than two points lower in any trace, if a write is refused, or if a `volatile` policy
evicts a key without a TTL. STORE and REDIS_SERVER name other programs. It needs root, for a
network namespace, and leaves no process and no data. The traces are:
"""

import argparse
import contextlib
import random
from concurrent.futures import ThreadPoolExecutor

from queue_parts.connection import Connection, Failed
from queue_parts.runner import run_parts
from queue_parts.systems import ROOT, VALKEY, add_builds, background, builds, wait_for
from queue_parts.tables import head, row
from swap_parts import disks
from swap_parts.servers import alone

from . import traces
from .replay import Cache, hit_rates

REDIS_8 = f"{ROOT}/target/redis-8/bin/redis-server"
ORDERS = ["lru", "lfu", "lrm", "random"]
POLICIES = [f"{keys}-{order}" for keys in ["allkeys", "volatile"] for order in ORDERS]
POLICIES += ["volatile-ttl"]
MAX_GAP_POINTS = 2


def measure(options: argparse.Namespace, trace: traces.Trace, policy: str) -> list[float]:
    """Returns the hit rate of each build of the store, and then that of Valkey."""
    number = POLICIES.index(policy)
    reference = ("127.0.0.1", 7000 + number)
    with disks.disk("plain") as disk, contextlib.ExitStack() as stack:
        addresses = [
            stack.enter_context(alone(disk, program, f"127.{build}.{number}", "--memory-only"))
            for build, program in enumerate(builds(options).values(), 1)
        ]
        program = REDIS_8 if policy.endswith("lrm") else VALKEY
        flags = ["--port", reference[1], "--save", "", "--dir", disk.folder]
        stack.enter_context(background(program, *flags))
        wait_for(program, lambda: Connection(reference).ask("PING"))
        caches = [Cache(address, policy, trace.limit_bytes) for address in [*addresses, reference]]
        rates = hit_rates(trace, caches, options.seconds)
        if policy.startswith("volatile"):
            permanent = [request for request in trace.warm_up if not request.ttl_s]
            evicted = [cache.count_evicted(permanent) for cache in caches]
            if any(evicted):
                raise Failed(f"{policy} evicted keys without a TTL. For each server: {evicted}")
        return rates


def compare(options: argparse.Namespace) -> None:
    policies = list(dict.fromkeys(options.policy or POLICIES))
    failures = []
    print("Percent of hits:", " / ".join([*builds(options), "Valkey"]), end="\n\n")
    head("trace", *(f"`{policy}`" for policy in policies))
    for name in options.traces:
        trace = traces.ALL[name](random.Random(options.seed))
        with ThreadPoolExecutor(len(policies)) as pool:
            futures = [pool.submit(measure, options, trace, policy) for policy in policies]
        results = [future.result() for future in futures]
        row(name, *(" / ".join(f"{rate:.1f}" for rate in rates) for rates in results))
        for policy, rates in zip(policies, results, strict=True):
            if rates[-1] - rates[0] > MAX_GAP_POINTS:
                failures.append(f"{name} with {policy}")
    if failures:
        raise Failed(f"more than {MAX_GAP_POINTS} points below Valkey: {', '.join(failures)}")


def main() -> None:
    listing = "".join(f"\n{name:10} {make.__doc__}" for name, make in traces.ALL.items())
    parser = argparse.ArgumentParser(
        "benches/run eviction",
        description=f"{__doc__}{listing}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("traces", nargs="*", metavar="TRACE", default=list(traces.ALL))
    parser.add_argument(
        "--policy", action="append", choices=POLICIES, metavar="POLICY", help="may be repeated"
    )
    parser.add_argument("--seconds", type=float, default=20, help="duration of each trace (20)")
    parser.add_argument("--seed", type=int, default=1, help="of the traces (1)")
    add_builds(parser)
    options = parser.parse_args()
    if unknown := set(options.traces) - set(traces.ALL):
        parser.error(f"there is no trace {min(unknown)}; see --help")
    options.parts = ["eviction"]
    run_parts({"eviction": compare}, options, REDIS_8, *builds(options).values())


if __name__ == "__main__":
    main()

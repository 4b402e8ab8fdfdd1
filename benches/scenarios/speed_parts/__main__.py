"""Measures Redis's protocol through the load balancer of three servers, with redis-benchmark.

    cargo build --release
    micromamba create -p target/valkey -c conda-forge valkey-server
    benches/run speed [PART...]

loads  pipelines and large values on 50 connections: rates, each node's processor time, and bytes.
       Beside one Valkey, and a primary with two replicas, all with `appendfsync always`
calls  the system calls of those requests; needs perf
alone  the time of a request on one connection, by `client bench`
zones  the time of a request if each packet between two nodes takes 1 ms, or 10 ms

The systems take turns, and a ratio is the median of those of the rounds. STORE, CLIENT and
REDIS_SERVER name other programs. It takes root, for a network namespace. Leaves no process and no
data.
"""

import argparse

from queue_parts.runner import run_parts
from queue_parts.systems import CLIENT, add_builds, builds

from . import alone, calls, loads, zones

PARTS = {
    "loads": loads.measure,
    "calls": calls.measure,
    "alone": alone.measure,
    "zones": zones.measure,
}


def main() -> None:
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser("benches/run speed", description=__doc__, formatter_class=raw)
    parser.add_argument("parts", nargs="*", metavar="PART", default=list(PARTS))
    parser.add_argument("--rounds", type=int, default=3, help="turns of each system (3)")
    text = "makes each load shorter or longer (100)"
    parser.add_argument("--percent", type=int, default=100, metavar="N", help=text)
    add_builds(parser)
    options = parser.parse_args()
    if set(options.parts) - set(PARTS) or min(options.rounds, options.percent) < 1:
        parser.error("unknown part, or a number below 1; see --help")
    run_parts(PARTS, options, "redis-benchmark", CLIENT, *builds(options).values())


if __name__ == "__main__":
    main()

"""Measures Redis's protocol through the load balancer of three servers, with redis-benchmark.

    cargo build --release
    micromamba create -p target/valkey -c conda-forge valkey-server
    benches/speed [PART...]

loads  pipelines and large values on 50 connections, beside one Valkey with `appendfsync always`
calls  the system calls of those requests; needs perf
zones  the time of a request if each packet between two nodes takes 1 ms, or 10 ms

The systems take turns, and a ratio is the median of those of the rounds. STORE and REDIS_SERVER
name other programs. It takes root, for a network namespace. Leaves no process and no data.
"""

import argparse

from queue_parts.runner import run_parts

from . import calls, loads, zones

PARTS = {"loads": loads.measure, "calls": calls.measure, "zones": zones.measure}


def main() -> None:
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser("benches/speed", description=__doc__, formatter_class=raw)
    parser.add_argument("parts", nargs="*", metavar="PART", default=list(PARTS))
    parser.add_argument("--rounds", type=int, default=3, help="turns of each system (3)")
    parser.add_argument("--before", metavar="STORE", help="a second program for `loads`, `calls`")
    options = parser.parse_args()
    if set(options.parts) - set(PARTS) or options.rounds < 1:
        parser.error("unknown part, or no round; see --help")
    run_parts(PARTS, options, "redis-benchmark", options.before)


if __name__ == "__main__":
    main()

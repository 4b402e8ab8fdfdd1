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
import os
import shutil
import signal
import sys
import tempfile

from queue_parts import systems
from queue_parts.connection import Failed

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
    for program in filter(None, [systems.STORE, systems.VALKEY, "redis-benchmark", options.before]):
        if not shutil.which(program):
            sys.exit(f"{program} is missing; see --help")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    tempfile.tempdir = str(systems.ROOT / "target")
    version = systems.run(systems.VALKEY, "--version").split()[:3]
    print(f"{os.cpu_count()} cores, load {os.getloadavg()[0]:.2f},", *version)
    for part in options.parts:
        print(f"\n{part}\n", flush=True)
        systems.enter_own_network()
        try:
            PARTS[part](options)
        except (Failed, OSError) as error:
            sys.exit(f"FAILED: {error}")


if __name__ == "__main__":
    main()

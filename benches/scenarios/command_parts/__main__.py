"""Measures what each of Redis's commands costs, beside one Valkey with `appendfsync always`.

    cargo build --release
    micromamba create -p target/valkey -c conda-forge valkey-server
    benches/run commands [PART...]

every    each command on 200 and on 20,000 elements; it fails if one has no line in cases.txt
strings  small changes of a string of 10 kB, and of one of 100 MB
expiry   the longest GET through a load balancer, while 190,000 other keys expire at once

The first two send pipelines to a single server. They list the processor time of all its threads for
one call, as the least of the rounds, and the bytes that it logs. Freeing in the background does not
count. The last column marks what costs over five times as much as at Valkey, or grows over three
times as fast.

STORE_PROGRAMS names another folder with `store`, and REDIS_SERVER another Valkey. It takes root,
for a network namespace, and about two minutes. Leaves no process and no data.
"""

import argparse

from queue_parts.runner import run_parts

from . import costs, expiry

PARTS = {"every": costs.of_every_command, "strings": costs.of_strings, "expiry": expiry.measure}


def main() -> None:
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(
        "benches/run commands", description=__doc__, formatter_class=raw
    )
    parser.add_argument("parts", nargs="*", metavar="PART", default=list(PARTS))
    parser.add_argument("--rounds", type=int, default=3, help="turns of each system (3)")
    parser.add_argument("--only", metavar="REGEX", default="", help="only the cases that begin so")
    parser.set_defaults(before=[])
    options = parser.parse_args()
    if set(options.parts) - set(PARTS) or options.rounds < 1:
        parser.error("unknown part, or no round; see --help")
    run_parts(PARTS, options)


if __name__ == "__main__":
    main()

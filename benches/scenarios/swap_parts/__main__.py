"""Measures `store redis-server` beside Valkey, each at its port 6379.

    cargo build --release
    micromamba create -p target/valkey -c conda-forge valkey-server
    tests/clients/install node sidekiq
    benches/run swap [PART...]

one       one server against one with `appendfsync always`, and against one with Valkey's defaults
three     three hosts against a primary with two replicas, which does not wait for them
up        the three servers of `store up` against the same
cache     one server with --memory-only against one with Valkey's defaults
zones     round trips of a request at three hosts, with 10 ms between them
memory    resident memory: few data, a subscriber, a full cache, a large bitmap, idle connections,
          many keys, and after deletes
density   the resident bytes for each further key or element
misses    the misses of a cache under Zipf's distribution, with and without scans
cliffs    commands on both sides of the sizes at which a value changes its form
soak      memory and disk during an hour of mixed load
snapshot  the memory of a follower that has fallen behind, and receives a snapshot
rest      the disk after FLUSHALL and BGREWRITEAOF, and the work of an idle server

The first three run on each of these disks:

plain    the disk of this folder
journal  an ext4 with a journal, in a file on that disk
1ms 3ms  the plain disk, with syncs that take at least this long and may overlap

The systems take turns, and a ratio is the median of those of the rounds. STORE and REDIS_SERVER
name other programs. It takes root, for namespaces. Leaves no process and no data.
"""

import argparse

from queue_parts.runner import run_parts
from queue_parts.systems import add_builds, builds

from . import cliffs, density, disks, eviction, footprint, rates, soak

PARTS = {
    "one": rates.one,
    "three": rates.three,
    "up": rates.up,
    "cache": rates.cache,
    "zones": rates.zones,
    "memory": footprint.memory,
    "density": density.density,
    "misses": eviction.misses,
    "cliffs": cliffs.cliffs,
    "soak": soak.soak,
    "snapshot": footprint.snapshot,
    "rest": footprint.rest,
}


def main() -> None:
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser("benches/run swap", description=__doc__, formatter_class=raw)
    parser.add_argument("parts", nargs="*", metavar="PART", default=list(PARTS))
    parser.add_argument("--rounds", type=int, default=5, help="turns of each system (5)")
    parser.add_argument("--seconds", type=float, default=5, help="length of each load (5)")
    parser.add_argument("--keys", type=int, default=10**6, help="for density (1000000)")
    parser.add_argument("--minutes", type=int, default=60, help="for soak (60)")
    parser.add_argument("--disk", action="append", choices=disks.NAMES, help="may be repeated")
    parser.add_argument("--only", default="", metavar="REGEX", help="chooses rows by their names")
    add_builds(parser)
    options = parser.parse_args()
    if set(options.parts) - set(PARTS) or min(options.rounds, options.seconds) <= 0:
        parser.error("unknown part, or a number that is not positive; see --help")
    run_parts(PARTS, options, "redis-benchmark", "cc", "mkfs.ext4", *builds(options).values())


if __name__ == "__main__":
    main()

"""Measures the overhead of shards, and compares network partitions and slot moves with Valkey.

    cargo build --release
    micromamba create -p target/valkey -c conda-forge valkey-server
    benches/run shards              all parts
    benches/run shards cpu idle     only these

cpu        Sends the same workloads to a cluster without shards and to one shard of a deployment of
           8, in alternating rounds. Reports the CPU time per request of the receiving cluster.
idle       Reports the packets, bytes and CPU time of an idle deployment, per shard. Each shard has
           one load balancer and three servers.
partition  Cuts one node off from the others while a client keeps writing to it, and counts the
           acknowledged writes that are missing afterwards. Valkey has three primaries with one
           replica each, `appendfsync always` and its default timeouts.
moves      Moves a third of the slots between two single hosts, while a client pushes and pops 2,000
           jobs a second in a queue that moves too. Valkey uses its atomic slot migration, with
           `appendfsync always`. The time includes deleting the keys at the source.

STORE_PROGRAMS names another directory with `store`, and REDIS_SERVER another Valkey. The benchmark
needs root and `nft`, for a network namespace. It leaves no processes and no data behind.
"""

import argparse

from queue_parts.runner import run_parts

from . import costs, moves, partition

PARTS = {
    "cpu": costs.per_request,
    "idle": costs.idle,
    "partition": partition.run_both,
    "moves": moves.compare_moves,
}


def main() -> None:
    formatter = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser("benches/run shards", None, __doc__, formatter_class=formatter)
    parser.add_argument("parts", nargs="*", metavar="PART")
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument("--move-rounds", type=int, default=3)
    options = parser.parse_args()
    options.parts = options.parts or list(PARTS)
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"there is no part {unknown.pop()}: choose among {', '.join(PARTS)}")
    run_parts(PARTS, options, "redis-benchmark", "nft")


main()

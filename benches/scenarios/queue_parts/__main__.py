"""Measures queues and channels through the load balancer of three servers, beside Valkey.

    cargo build --release
    micromamba create -p target/valkey -c conda-forge valkey-server
    benches/run queues [PART...]

jobs          jobs per second of BullMQ and Sidekiq
wake          from sending a push to the waiter's reply, beside a SET
polling       bytes logged by calls that change nothing; requests to the leader per waiting BRPOP
idle          sets per second with idle waiters, and without
fanout        messages per second to the subscribers of one channel
failover      jobs lost and seconds of outage for a kill and a cut, beside Valkey with Sentinel
large         the longest string, element and message: time, memory, and the delay of reads
backlog       a backlog drains, each job once. A tenth of it is due at the same moment
backlog-full  the same, from a store at its memory limit

Without a PART, it measures all but the backlogs. Valkey has `appendfsync always`, and is a single
server except in `failover`. The systems take turns, and a ratio is the median of those of the
rounds. STORE, CLIENT and REDIS_SERVER name other programs. It takes root, for a network namespace,
and installs the libraries as the tests do. Leaves no process and no data. The builds of
--before take part in `jobs`, `wake`, `polling` and `fanout`.
"""

import argparse
import os
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from . import failover, large, libraries, polling, systems, waiting
from .connection import Failed

TIMED = {
    "jobs": libraries.jobs,
    "wake": waiting.wake,
    "polling": polling.polling,
    "idle": waiting.idle,
    "fanout": waiting.fanout,
    "failover": failover.failover,
    "large": large.large,
}
PARTS = {**TIMED, "backlog": libraries.backlog, "backlog-full": libraries.backlog_full}
SIZES = {
    "rounds": (3, "turns of each system"),
    "jobs": (8000, "jobs in a round"),
    "pushes": (1000, "pushes in a round of `wake`"),
    "waiters": (10_000, "idle waiters"),
    "seconds": (4, "time of one measurement of `idle`"),
    "subscribers": (1000, "subscribers of `fanout`"),
    "messages": (5000, "messages of 50 publishers in a round; one publisher sends a 25th"),
    "mib": (512, "length of the string of `large`; its element and its message have a quarter"),
    "cut": (15, "seconds of a cut"),
    "down-after": (5, "seconds after which a sentinel takes a silent primary for dead"),
    "backlog": (1_000_000, "jobs of a backlog; at least 6000 to reach the lowest memory limit"),
}


def read_options() -> argparse.Namespace:
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser("benches/run queues", description=__doc__, formatter_class=raw)
    parser.add_argument("parts", nargs="*", metavar="PART", default=list(TIMED))
    for name, (default, text) in SIZES.items():
        text = f"{text} ({default})"
        parser.add_argument(f"--{name}", type=int, default=default, metavar="N", help=text)
    text = "the library of a backlog (sidekiq)"
    parser.add_argument("--library", choices=libraries.LIBRARIES, default="sidekiq", help=text)
    text = "where the systems keep their data (target)"
    parser.add_argument("--dir", type=Path, default=systems.ROOT / "target", help=text)
    systems.add_builds(parser)
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"unknown part {', '.join(unknown)}; see --help")
    if any(getattr(options, name.replace("-", "_")) < 1 for name in SIZES):
        parser.error("each number must be at least 1")
    return options


def main() -> None:
    options = read_options()
    for program in [*systems.builds(options).values(), systems.CLIENT, systems.VALKEY]:
        if not shutil.which(program):
            sys.exit(f"{program} is missing; see --help")
    for needed in ["redis", "network", "node", "sidekiq"]:
        subprocess.run([systems.ROOT / "tests/clients/install", needed], check=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most_files, most_files))
    tempfile.tempdir = str(options.dir.resolve())
    systems.enter_own_network()
    version = systems.run(systems.VALKEY, "--version").split()[:3]
    print(f"{os.cpu_count()} cores, load {os.getloadavg()[0]:.2f},", *version)
    failed = []
    for part in options.parts:
        print(f"\n{part}\n", flush=True)
        try:
            PARTS[part](options)
        except (Failed, OSError) as error:
            print(f"FAILED: {error}")
            failed.append(part)
    if failed:
        sys.exit(f"FAILED: {', '.join(failed)}")


if __name__ == "__main__":
    main()

"""Measures what job libraries lose when servers and load balancers fail, beside Valkey.

    cargo build-shipped
    benches/run outages                                   the table for the manual, with its method
    benches/run outages killed --system store --library rq     one cell of it
    benches/run outages --check                           the short form, with its own faults

Each fault has a new cluster in a network namespace, so it takes root. It installs the libraries
and Valkey as the tests do. STORE_PROGRAMS names the folder of another build. It leaves no process
and no data, but the libraries' logs of the last run are in target/outages.
"""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from .. import systems
from ..connection import Failed
from ..tables import row
from .check import CASES, check
from .libraries import LIBRARIES
from .setups import Setup, StoreSetup, ValkeySetup
from .table import FAULTS, METHOD, measure
from .trial import interrupted

SYSTEMS: dict[str, type[Setup]] = {"store": StoreSetup, "valkey": ValkeySetup}
LOGS = systems.ROOT / "target/outages"
# By the first two cells of their rows.
Trials = dict[tuple[str, str], Callable[[], list[str]]]


def read_options() -> argparse.Namespace:
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(
        "benches/run outages", description=__doc__, formatter_class=raw
    )
    text = f"{', '.join(FAULTS)}; with --check: {', '.join(CASES)} (all)"
    parser.add_argument("faults", nargs="*", metavar="FAULT", help=text)
    text = "fail if a job is lost unseen or a worker ends, at the store alone"
    parser.add_argument("--check", action="store_true", help=text)
    parser.add_argument("--system", choices=SYSTEMS, help="this one alone")
    parser.add_argument("--library", choices=LIBRARIES, action="append", help="may be repeated")
    text = "clusters that run side by side (3)"
    parser.add_argument("--at-once", type=int, default=3, metavar="N", help=text)
    text = "where the systems keep their data (target)"
    parser.add_argument("--dir", type=Path, default=systems.ROOT / "target", help=text)
    options = parser.parse_args()
    known = CASES if options.check else FAULTS
    if unknown := set(options.faults) - set(known):
        parser.error(f"unknown fault {', '.join(unknown)}; see --help")
    if options.at_once < 1:
        parser.error("--at-once must be at least 1")
    if options.check and options.system == "valkey":
        parser.error("--check is for the store alone")
    options.faults = list(dict.fromkeys(options.faults or known))
    options.libraries = list(dict.fromkeys(options.library or LIBRARIES))
    system = "store" if options.check else options.system
    options.systems = [system] if system else list(SYSTEMS)
    return options


def plan(options: argparse.Namespace) -> Trials:
    trials: Trials = {}
    for name in options.faults:
        for system in options.systems:
            words = (options.libraries, LOGS / f"{name}-{system}")
            if options.check:
                trials[CASES[name].fault.title, system] = partial(check, CASES[name], *words)
            else:
                work = partial(measure, SYSTEMS[system], FAULTS[name], *words)
                trials[FAULTS[name].title, system.replace("valkey", "Valkey")] = work
    return trials


def run_all(trials: Trials, at_once: int) -> int:
    """Prints a row for each. Returns how many have failed."""
    failures = 0
    pool = ThreadPoolExecutor(at_once)
    try:
        for titles, future in [(titles, pool.submit(work)) for titles, work in trials.items()]:
            try:
                row(*titles, *future.result())
            except (Failed, OSError) as error:
                row(*titles, f"FAILED: {error}")
                failures += 1
    finally:
        interrupted.set()
        pool.shutdown(cancel_futures=True)
    return failures


def main() -> None:
    options = read_options()
    if "store" in options.systems and not shutil.which(systems.STORE):
        sys.exit(f"{systems.STORE} is missing; see --help")
    needs = ["network", *(LIBRARIES[name].needs for name in options.libraries)]
    for needed in dict.fromkeys(needs + ["valkey"] * ("valkey" in options.systems)):
        subprocess.run([systems.ROOT / "tests/clients/install", needed], check=True)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    tempfile.tempdir = str(options.dir.resolve())
    shutil.rmtree(LOGS, ignore_errors=True)
    if options.check:
        # The default on four cores. On two, no connection would be served by a worker.
        os.environ.setdefault("STORE_THREADS", "3")
    print(f"{os.cpu_count()} cores, load {os.getloadavg()[0]:.2f}\n")
    row("fault", "system", *(LIBRARIES[name].title for name in options.libraries))
    row(*["---"] * (2 + len(options.libraries)))
    failures = run_all(plan(options), options.at_once)
    if not options.check:
        print(f"\n{METHOD}", end="")
    if failures:
        sys.exit(f"FAILED: {failures} of the rows. The libraries' logs are in {LOGS}.")


if __name__ == "__main__":
    main()

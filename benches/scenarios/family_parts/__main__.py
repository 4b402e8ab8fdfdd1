"""Compares the store with Valkey under `appendfsync always`, on loads from every command family.

    cargo build --release
    micromamba create -p target/valkey -c conda-forge valkey-server
    benches/run families                          all loads on one host
    benches/run families hashes 'MGET of 10'      one family and one further load
    benches/run families --hosts 3 --scale 10 --before old=../old/target/release

The loads are defined in benches/scenarios/family_parts/loads.toml. Unless a load specifies
otherwise, redis-benchmark sends it on 50 connections, in pipelines of 16, with 100,000 random keys
or members. Transactions, DEL and XACK use the valkey-benchmark that is installed beside Valkey.
MULTI and EXEC each count as a command.

Every system gets the same data. The run fails on an error reply, a read of a missing key, an
exhausted collection, or a reply that differs between the systems in a check before the timing.

The systems alternate within each round. A ratio is the median of the rounds' ratios, followed by
their range. CPU time covers all threads and processes on all hosts, including the background work
that follows a load. The geometric mean and the worst load exclude PUBLISH, because the store syncs
it and Valkey does not.

With --hosts 3, three hosts of the store are compared with a Valkey primary and two replicas. The
primary does not wait for its replicas.

STORE_PROGRAMS names another directory with `store`, and REDIS_SERVER another Valkey. The benchmark
needs root, for a network namespace. It leaves no processes and no data behind.
"""

import argparse
import math
import os
import re
from statistics import geometric_mean, median

from queue_parts.runner import run_parts
from queue_parts.systems import VALKEY, add_builds, builds
from queue_parts.tables import head, middle, ratio, row

from .loads import Load, all_loads
from .measure import VALKEY_BENCHMARK, measure, needs_valkey_benchmark
from .systems import running


def summarize(ratios: dict[str, dict[str, float]]) -> None:
    """Prints a row for each pair of systems, given the pair's median ratio for each load."""
    print()
    head("without PUBLISH", "loads", "geometric mean", "worst ratio", "worst load")
    for pair, by_load in ratios.items():
        worst = min(by_load, key=by_load.__getitem__)
        mean = geometric_mean(by_load.values())
        row(pair, len(by_load), f"{mean:.2f}", f"{by_load[worst]:.2f}", worst)


def compare(loads: list[Load], stores: dict[str, str], options: argparse.Namespace) -> None:
    programs = stores | {"Valkey": VALKEY}
    pairs = [(name, "Valkey") for name in stores]
    pairs += [("store", name) for name in stores if name != "store"]
    ratios: dict[str, dict[str, float]] = {}
    with running(programs, options.hosts) as systems:
        head(
            "load",
            *(f"{name}, per second" for name in programs),
            *(" / ".join(pair) for pair in pairs),
            *(f"{name}, CPU µs per command" for name in programs),
        )
        for load in loads:
            samples = measure(load, systems, options.rounds, options.seconds)
            rates = {name: [it.commands_per_second for it in samples[name]] for name in programs}
            row(
                load.name,
                *map(middle, rates.values()),
                *(ratio(rates[one], rates[other]) for one, other in pairs),
                *(middle([it.cpu_us_per_command for it in samples[name]]) for name in programs),
            )
            if load.exempt:
                continue
            for one, other in pairs:
                rounds = zip(rates[one], rates[other], strict=True)
                by_load = ratios.setdefault(f"{one} / {other}", {})
                by_load[load.name] = median(ours / theirs for ours, theirs in rounds)
    if ratios:
        summarize(ratios)


def store_program(path: str) -> str:
    """Makes a path absolute, because each server starts in its own directory."""
    program = os.path.join(path, "store") if os.path.isdir(path) else path
    return os.path.abspath(program) if os.sep in program else program


def positive(text: str) -> float:
    if not 0 < (number := float(text)) < math.inf:
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return number


def select(parser: argparse.ArgumentParser, options: argparse.Namespace) -> list[Load]:
    loads = all_loads(options.scale)
    names = {name.lower() for name in options.names}
    if unknown := names - {name.lower() for it in loads for name in [it.name, it.family]}:
        parser.error(f"no load or family is named {', '.join(sorted(unknown))}; see --list")
    loads = [it for it in loads if not names or names & {it.name.lower(), it.family}]
    try:
        loads = [it for it in loads if re.search(options.only, it.name)]
    except re.error as error:
        parser.error(f"--only is not a valid regular expression: {error}")
    if not loads:
        parser.error("--only matches none of the selected loads; see --list")
    return loads


def main() -> None:
    raw = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(
        "benches/run families", description=__doc__, formatter_class=raw
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="a load or a family (all)")
    parser.add_argument("--only", default="", metavar="REGEX", help="filters the loads by name")
    parser.add_argument("--list", action="store_true", help="lists the loads without running them")
    parser.add_argument("--rounds", type=int, default=3, help="turns of each system (3)")
    text = "approximate length of one system's turn at one load (0.5)"
    parser.add_argument("--seconds", type=positive, default=0.5, help=text)
    parser.add_argument("--hosts", type=int, choices=[1, 3], default=1, help="per system (1)")
    text = "multiplies the number of random keys or members (1)"
    parser.add_argument("--scale", type=positive, default=1, help=text)
    add_builds(parser)
    parser.epilog = "STORE is a program, or a directory that contains the program `store`."
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    loads = select(parser, options)
    if options.list:
        for load in loads:
            print(f"{load.family:13} {load.name}")
        return
    stores = {name: store_program(path) for name, path in builds(options).items()}
    title = f"hosts: {options.hosts}, scale: {options.scale:g}"
    options.parts = [title]
    generator = VALKEY_BENCHMARK if any(map(needs_valkey_benchmark, loads)) else None
    parts = {title: lambda options: compare(loads, stores, options)}
    run_parts(parts, options, "redis-benchmark", generator, *stores.values())


if __name__ == "__main__":
    main()

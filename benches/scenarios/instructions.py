"""Counts what a command costs, and fails if it takes over 3% more instructions than recorded.

    benches/run instructions                    compares with benches/scenarios/instructions.txt
    benches/run instructions --record           updates that file
    benches/run instructions RPOP ZPOPMIN       counts only the cases with these loads
    benches/run instructions 'LRANGE of 100'    counts any load of `benches/run families --list`

benches/request_path runs 50 connections and the nodes under valgrind, so the counts do not depend
on the machine's load. They exclude the kernel, sockets, QUIC and encryption. With three servers, a
count covers all of them and a load balancer, which memcached's commands bypass.

`callgrind_annotate` reads the profiles in target/instructions. STORE_PROGRAMS names another
directory with the program `request-path`, which is then not built.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from family_parts.loads import Load, Placeholders, all_loads, expand, preparation
from queue_parts.connection import encode

ROOT = Path(__file__).resolve().parents[2]
RECORDED = ROOT / "benches/scenarios/instructions.txt"
PROFILES = ROOT / "target/instructions"
SLACK = 1.03
# The number of measured requests, and of those before them that fill the caches and buffers.
REQUESTS = 8000
WARM_UP_REQUESTS = 1600
# The functions whose calls are counted.
CALLS = {
    "allocations": r"__rustc::__rust_(?:alloc|alloc_zeroed|realloc)",
    "copies": r"__mem(?:cpy|move)_\w+",
}

LOADS = {
    load.name: load
    for load in [
        *all_loads(scale=0.2),
        Load("strings", "SET of 16 KiB", "SET key:{id} {v16384}", "", keys=200),
        Load("memcached", "set", "set key:{id} 0 0 100\r\n{v100}", "", data="strings", keys=20_000),
        Load("memcached", "get", "get key:{id}", "", data="strings", keys=20_000),
    ]
}


class Case(NamedTuple):
    load: str
    pipeline: int
    servers: int

    def name(self) -> str:
        return re.sub(r"\W+", "-", f"{self.load} x{self.pipeline} on {self.servers}")


ON_ONE_SERVER = [
    "SET",
    "GET",
    "INCR",
    "HINCRBY in small hashes",
    "HSET in a large hash",
    "RPOP",
    "ZADD in a large set",
    "ZPOPMIN",
    "XADD with MAXLEN",
    "EVALSHA of a rate limiter",
]
CASES = [
    *(Case(load, pipeline, 1) for load in ON_ONE_SERVER for pipeline in (1, 16)),
    *(Case(load, pipeline, 3) for load in ("SET", "GET", "set", "get") for pipeline in (1, 16)),
    *(Case(load, 1, 3) for load in ("SET of 16 KiB", "GET of 16 KiB")),
]


def request_of(load: Load) -> bytes:
    placeholders = Placeholders(0)
    placeholders["id"] = "__rand_int__"
    if load.family == "memcached":
        return f"{load.command.format_map(placeholders)}\r\n".encode()
    return b"".join(encode(*expand(it, placeholders)) for it in load.template().split(" ; "))


def profile_of(case: Case, program: Path) -> tuple[str, int]:
    """Runs a case, and returns its profile and the number of measured requests."""
    load = LOADS[case.load]
    per_round = load.connections * case.pipeline
    # Send fewer requests if they are slow, as those of a load with a single connection are.
    is_slow = load.connections == 1 or "KiB" in load.name
    divisor = per_round * (20 if is_slow else 1)
    rounds = [max(1, count // divisor) for count in (WARM_UP_REQUESTS, REQUESTS)]
    file = PROFILES / case.name()
    valgrind = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={file}"]
    valgrind += ["--quiet", "--instr-atstart=no", "--compress-strings=no"]
    options = ["--servers", case.servers, "--connections", load.connections]
    options += ["--pipeline", case.pipeline, "--rounds", *rounds]
    options += ["--memcached"] * (load.family == "memcached")
    options += [] if load.sequential else ["--keys", load.keys]
    with tempfile.TemporaryDirectory(dir=PROFILES) as directory:
        commands = preparation(load, 2 * sum(rounds) * per_round)
        Path(directory, "preparation").write_bytes(b"".join(commands))
        Path(directory, "request").write_bytes(request_of(load))
        command = [*valgrind, str(program), directory, *map(str, options)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as run:
            if run.stdout and run.stdout.readline():
                start = ["vgdb", f"--pid={run.pid}", "instrumentation", "on"]
                subprocess.run(start, check=True, capture_output=True)
    if run.returncode:
        sys.exit(f"{case.name()} failed.")
    return file.read_text(), rounds[1] * per_round


def total(pattern: str, profile: str) -> int:
    return sum(map(int, re.findall(rf"{pattern}(\d+)", profile)))


def cases_of(loads: list[str]) -> list[Case]:
    """The recorded cases of each load, or else one with a pipeline on a single server."""
    if unknown := [load for load in loads if load not in LOADS]:
        sys.exit(f"There is no load '{unknown[0]}'. See `benches/run families --list`.")
    recorded = {load: [case for case in CASES if case.load == load] for load in loads}
    return [case for load in loads for case in recorded[load] or [Case(load, 16, 1)]] or CASES


def main() -> None:
    parser = argparse.ArgumentParser(
        "benches/run instructions",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("loads", nargs="*", metavar="LOAD")
    parser.add_argument("--record", action="store_true")
    options = parser.parse_args()
    cases = cases_of(options.loads)
    if "STORE_PROGRAMS" not in os.environ:
        build = ["cargo", "build-shipped", "-q", "--bin", "request-path"]
        subprocess.run(build, cwd=ROOT, check=True)
    program = Path(os.environ.get("STORE_PROGRAMS", ROOT / "target/release"), "request-path")
    PROFILES.mkdir(parents=True, exist_ok=True)
    lines = RECORDED.read_text().splitlines()
    recorded = {name: int(count) for name, count in map(str.split, lines)}
    counts = {}
    print(f"{'per request':40}", *(f"{it:>12}" for it in ["instructions", "recorded", *CALLS]))
    for case in cases:
        profile, requests = profile_of(case, program)
        name = case.name()
        counts[name] = total("\ntotals: ", profile) // requests
        calls = [total(f"\ncfn={it}\ncalls=", profile) / requests for it in CALLS.values()]
        cells = [counts[name], recorded.get(name, "-"), *(round(count, 1) for count in calls)]
        print(f"{name:40}", *(f"{cell:>12}" for cell in cells), flush=True)
    names = [case.name() for case in CASES]
    if options.record:
        known = recorded | counts
        RECORDED.write_text("".join(f"{it:40} {known[it]}\n" for it in names if it in known))
    elif risen := [it for it in names if counts.get(it, 0) > SLACK * recorded.get(it, 0)]:
        sys.exit(
            f"These take over 3% more instructions than recorded: {', '.join(risen)}. If that is"
            " worth it, run `benches/run instructions --record`, and say why in the commit."
        )


if __name__ == "__main__":
    main()

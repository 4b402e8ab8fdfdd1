"""What the benches with several parts have in common."""

import argparse
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Mapping

from . import systems
from .connection import Failed


def run_parts(
    parts: Mapping[str, Callable[[argparse.Namespace], None]],
    options: argparse.Namespace,
    *programs: str | None,
) -> None:
    """Runs the chosen parts, each in a new network. They need `programs`, besides the servers."""
    for program in filter(None, [systems.STORE, systems.VALKEY, *programs]):
        if not shutil.which(program):
            sys.exit(f"{program} is missing; see --help")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended by SIGTERM"))
    (systems.ROOT / "target").mkdir(exist_ok=True)
    tempfile.tempdir = str(systems.ROOT / "target")
    version = systems.run(systems.VALKEY, "--version").split()[:3]
    print(f"{os.cpu_count()} cores, load {os.getloadavg()[0]:.2f},", *version)
    for part in options.parts:
        print(f"\n{part}\n", flush=True)
        systems.enter_own_network()
        try:
            parts[part](options)
        except (Failed, OSError) as error:
            sys.exit(f"FAILED: {error}")

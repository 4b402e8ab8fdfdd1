"""One request at a time. redis-benchmark's steps of 8 µs are too coarse for this."""

import argparse
import json

from queue_parts.connection import Address, check
from queue_parts.systems import CLIENT, run
from queue_parts.tables import Figures, beside_valkey


def measure(options: argparse.Namespace) -> None:
    def times(address: Address) -> Figures:
        load = ["--server", "{}:{}".format(*address), "--redis", "-c", 1, "--keys", 1000]
        load += ["--warmup", "100ms", "--duration", f"{max(200, 10 * options.percent)}ms"]
        figures = {}
        for command in ["get", "set"]:
            report = json.loads(run(CLIENT, "bench", *load, "--op", command, "--json"))
            check(report["errors"], {})
            figures[command.upper()] = report["latency_us"]["p50"]
        return figures

    beside_valkey("median on one connection, µs", options, times)

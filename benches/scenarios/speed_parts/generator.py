"""Runs redis-benchmark, which fails at the first error among the replies."""

import csv
from typing import NamedTuple

from queue_parts.connection import Address
from queue_parts.systems import run


class Load(NamedTuple):
    command: str
    requests: int
    connections: int = 50
    pipeline: int = 1
    value_bytes: int = 100
    keys: int = 100_000

    def scaled(self, percent: float) -> "Load":
        at_once = self.connections * self.pipeline
        turns = max(1, round(self.requests * percent / 100 / at_once))
        return self._replace(requests=turns * at_once)

    def send(self, address: Address, *wrapper: str) -> dict[str, float]:
        """Returns `rps`, `p50_latency_ms` and the like. `wrapper` is a command that starts it."""
        host, port = address
        options = ["-t", self.command, "-n", self.requests, "-c", self.connections]
        options += ["-P", self.pipeline, "-d", self.value_bytes, "-r", self.keys]
        report = run(*wrapper, "redis-benchmark", "-h", host, "-p", port, "--csv", *options)
        (figures,) = csv.DictReader(report.splitlines())
        return {name: float(figure) for name, figure in figures.items() if name != "test"}

"""Reads loads.toml, whose header describes the format, and expands its placeholders."""

import functools
import hashlib
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from queue_parts.connection import encode

TABLE = tomllib.loads(Path(__file__).with_name("loads.toml").read_text())
PIPELINE = 16
SPARE_ITEMS = 100
ITEMS_PER_COMMAND = 500
COMMANDS_PER_BATCH = 200
# Places lie on a grid with this many columns, about 1 km apart.
GRID_COLUMNS = 1000


class Placeholders(dict[str, object]):
    """Computes placeholders on demand, because a step uses few of them but has many items."""

    def __init__(self, item: int) -> None:
        self.item = item

    def __missing__(self, name: str) -> object:
        match name:
            case "id":
                return f"{self.item:012}"
            case "n":
                return self.item
            case "shuffled":
                return self.item * 7919 % 10007
            case "mixed":
                return "v" * (300 + self.item * 7919 % 1701)
            case "position":
                row, column = divmod(self.item, GRID_COLUMNS)
                return f"{column / 100:.2f}", f"{row / 100:.2f}"
        return constant(name)


@functools.cache
def constant(name: str) -> str:
    if name[0] == "v" and name[1:].isdigit():
        return "v" * int(name[1:])
    script: str = TABLE["lua"][name.removesuffix("_sha")]
    return hashlib.sha1(script.encode()).hexdigest() if name.endswith("_sha") else script


def expand(template: str, placeholders: Placeholders) -> list[str]:
    # Scripts contain spaces, so the arguments need another separator during formatting.
    return template.replace(" ", "\0").format_map(placeholders).split("\0")


class Step(NamedTuple):
    command: str
    add: str = ""
    items: int | str = 1

    def commands(self, counts: dict[str, int]) -> Iterator[list[str]]:
        count = self.items if isinstance(self.items, int) else counts[self.items] + SPARE_ITEMS
        for first in range(0, count, ITEMS_PER_COMMAND if self.add else 1):
            arguments = expand(self.command, Placeholders(first))
            if self.add:
                for item in range(first, min(first + ITEMS_PER_COMMAND, count)):
                    arguments += expand(self.add, Placeholders(item))
            yield arguments


class Load(NamedTuple):
    family: str
    name: str
    command: str
    expect: str
    add: str = ""
    times: int = 0
    varies: bool = False
    data: str = ""
    keys: int = 100_000
    connections: int = 50
    grows: bool = False
    sequential: bool = False
    subscriber: str = ""
    exempt: bool = False

    def steps(self) -> list[Step]:
        return [Step(**step) for step in TABLE["data"][self.data]] if self.data else []

    def consumes_data(self) -> bool:
        return any(step.items == "requests" for step in self.steps())

    def template(self) -> str:
        return " ".join([self.command, *[self.add] * self.times])

    def generator_arguments(self) -> list[str]:
        placeholders = Placeholders(0)
        placeholders["id"] = "__rand_int__"
        return expand(self.template(), placeholders)

    def commands_for(self, item: int) -> list[list[str]]:
        """The commands that the generator sends if every random number equals `item`."""
        return [expand(command, Placeholders(item)) for command in self.template().split(" ; ")]


@functools.lru_cache(maxsize=1)
def preparation(load: Load, requests: int) -> list[bytes]:
    """Batches of encoded commands that create enough data for `requests` requests of a load."""
    counts = {"keys": load.keys, "requests": requests}
    commands = [encode(*command) for step in load.steps() for command in step.commands(counts)]
    starts = range(0, len(commands), COMMANDS_PER_BATCH)
    return [b"".join(commands[start : start + COMMANDS_PER_BATCH]) for start in starts]


def all_loads(scale: float) -> list[Load]:
    loads = [
        Load(family, name, **fields)
        for family, members in TABLE["loads"].items()
        for name, fields in members.items()
    ]
    return [load._replace(keys=max(1, round(load.keys * scale))) for load in loads]

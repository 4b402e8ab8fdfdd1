"""Reads cases.txt, and makes the values that its cases work on."""

import re
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import NamedTuple

# A case that writes gets a fresh value after so many calls.
CALLS_PER_COPY = 100
BYTES_PER_ELEMENT = 10


class Case(NamedTuple):
    text: str
    marks: list[str]

    def names(self) -> set[str]:
        """The commands and subcommands that it may stand for, as in COMMAND LIST."""
        lines = [line.split() for line in self.text.split(";")]
        return {"|".join(words[:length]) for words in lines for length in (1, 2)}

    def values(self) -> set[str]:
        return set(re.findall(r"@(\w+)", self.text))

    def lines(self, size: int, call: int, copy: int) -> list[str]:
        rank = call % CALLS_PER_COPY * size // CALLS_PER_COPY
        text = self.text.format(i=call, n=rank, m=member(rank), id=f"{rank + 1}-1")
        return re.sub(r"@(\w+)", rf"\1:{copy}", text).split(";")


def read_cases() -> list[Case]:
    lines = Path(__file__).with_name("cases.txt").read_text().splitlines()
    parts = (line.partition("#") for line in lines)
    return [Case(text.strip(), marks.split()) for text, _, marks in parts if text]


def member(rank: int) -> str:
    return f"member:{rank:09}"


def each(command: str, words: Callable[[int], str], size: int) -> list[str]:
    """The command with the words of all ranks, in several lines."""
    parts = (range(first, min(first + 1000, size)) for first in range(0, size, 1000))
    return [f"{command} {' '.join(map(words, ranks))}" for ranks in parts]


def stream(key: str, size: int, readers: Iterable[str]) -> list[str]:
    """All entries are new to the group `new`, and pending in `g`."""
    lines = [f"xadd {key} {rank + 1}-1 field {member(rank)}" for rank in range(size)]
    lines += [f"xgroup create {key} {group} 0" for group in ("new", "g")]
    return lines + [f"xreadgroup group g {reader} streams {key} >" for reader in readers]


def making(value: str, key: str, size: int) -> list[str]:
    """The commands that store a value of this kind."""
    collections: dict[str, tuple[str, Callable[[int], str]]] = {
        "list": ("rpush", member),
        "set": ("sadd", member),
        "set2": ("sadd", lambda n: member(2 * n)),
        "hash": ("hset", lambda n: f"{member(n)} {n}"),
        "zset": ("zadd", lambda n: f"{n} {member(n)}"),
        "zset2": ("zadd", lambda n: f"{n} {member(2 * n)}"),
        "lex": ("zadd", lambda n: f"0 {member(n)}"),
        "geo": ("geoadd", lambda n: f"{n % 100 / 10} {n // 100 / 10} {member(n)}"),
        "hll": ("pfadd", member),
        "hll2": ("pfadd", lambda n: member(2 * n)),
    }
    match value:
        case "string":
            return [f"setrange {key} {size * BYTES_PER_ELEMENT - 1} x"]
        case "word":
            return [f"set {key} abcdefgh"]
        case "expiring":
            fields = " ".join(map(member, range(size)))
            return [*making("hash", key, size), f"hexpire {key} 9999 fields {size} {fields}"]
        case "stream":
            return stream(key, size, ["c"])
        case "crowd":
            return stream(key, size, (f"{member(rank)} count 1" for rank in range(size)))
        case "idlers":
            idle = [f"xgroup createconsumer {key} g {member(rank)}" for rank in range(size)]
            return stream(key, 10, ["c"]) + idle
    command, words = collections[value]
    return each(f"{command} {key}", words, size)

"""Rounds of measurements, and their tables in Markdown."""

import contextlib
from argparse import Namespace
from collections.abc import Callable
from statistics import median

from .connection import Address
from .systems import BALANCER, SINGLE_VALKEY, builds, store, valkey

Figures = dict[str, float]


def row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def head(*cells: str) -> None:
    row(*cells)
    row("---", *["---:"] * (len(cells) - 1))


def middle(figures: list[float]) -> str:
    found = median(figures)
    return f"{found:,.{2 if 0 < found <= 20 else 0}f}"


def ratio(ones: list[float], others: list[float]) -> str:
    """The median and the range of the rounds' ratios."""
    ratios = [one / other for one, other in zip(ones, others, strict=True)]
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def compare(what: str, ours: list[float], *others: list[float]) -> None:
    row(what, *map(middle, [ours, *others]), *(ratio(ours, other) for other in others))


def table(title: str, rounds: list[dict[str, Figures]], has_ratios: bool = True) -> None:
    """A column for each system. The first one's figures are divided by those of the others."""
    first, *others = rounds[0]
    head(title, first, *others, *(f"{first} / {other}" for other in others if has_ratios))
    for what in rounds[0][first]:
        columns = [[it[system][what] for it in rounds] for system in rounds[0]]
        if has_ratios:
            compare(what, *columns)
        else:
            row(what, *map(middle, columns))
    print()


def beside_valkey(title: str, options: Namespace, measure: Callable[[Address], Figures]) -> None:
    addresses = {}
    with valkey(SINGLE_VALKEY), contextlib.ExitStack() as stack:
        for number, (name, program) in enumerate(builds(options).items()):
            addresses[name] = (BALANCER[0], BALANCER[1] + 100 * number)
            stack.enter_context(store(program, balancer=addresses[name]))
        turns = [*addresses.items(), ("Valkey", SINGLE_VALKEY)]
        rounds = [{name: measure(at) for name, at in turns} for _ in range(options.rounds)]
    table(title, rounds)

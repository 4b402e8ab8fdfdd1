"""Rounds of measurements, and their tables in Markdown."""

from collections.abc import Callable
from statistics import median

from .connection import Address
from .systems import BALANCER, SINGLE_VALKEY, store, valkey

Figures = dict[str, float]


def row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|", flush=True)


def head(*cells: str) -> None:
    row(*cells)
    row("---", *["---:"] * (len(cells) - 1))


def compare(what: str, ones: list[float], others: list[float]) -> None:
    """A row with both medians, and the median and the range of the rounds' ratios."""
    ratios = [one / other for one, other in zip(ones, others, strict=True)]
    medians = (f"{it:,.{0 if it > 20 else 2}f}" for it in [median(ones), median(others)])
    row(what, *medians, f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


def beside_valkey(title: str, rounds: int, measure: Callable[[Address], Figures]) -> None:
    with store(), valkey(SINGLE_VALKEY):
        pairs = [(measure(BALANCER), measure(SINGLE_VALKEY)) for _ in range(rounds)]
    head(title, "store", "Valkey", "ratio")
    for what in pairs[0][0]:
        compare(what, [ours[what] for ours, _ in pairs], [theirs[what] for _, theirs in pairs])

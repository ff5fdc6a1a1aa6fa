"""Split bulk work into slices, so that other clients get the store in between."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

__all__ = ["MAX_SLICES", "in_slices", "pages_of"]

T = TypeVar("T")

MAX_SLICES = 20
"""The worker that runs maintenance takes no jobs meanwhile, so the rest waits for the next run."""


def in_slices(step: Callable[[], object]) -> None:
    """Call ``step`` until it returns a false value, at most `MAX_SLICES` times."""
    for _ in range(MAX_SLICES):
        if not step():
            return


def pages_of(items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    return (items[start : start + size] for start in range(0, len(items), size))

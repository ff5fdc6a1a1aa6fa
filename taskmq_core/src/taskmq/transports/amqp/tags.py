"""Batch the acknowledgements of a channel's delivery tags."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

__all__ = ["Tags"]


class Tags:
    """The delivery tags of one channel. They arrive in order and are acknowledged in any order."""

    def __init__(self) -> None:
        self._open: deque[int] = deque()
        self._over: set[int] = set()

    def received(self, tag: int) -> None:
        self._open.append(tag)

    def rejected(self, tag: int) -> None:
        self._over.add(tag)

    def acknowledge(self, tags: Iterable[int]) -> list[tuple[int, bool]]:
        """The acks to send, as (tag, multiple)."""
        new = set(tags)
        self._over |= new
        last = None
        while self._open and self._open[0] in self._over:
            tag = self._open.popleft()
            self._over.discard(tag)
            if tag in new:
                new.discard(tag)
                last = tag
        answers = [] if last is None else [(last, True)]
        return answers + [(tag, False) for tag in sorted(new)]

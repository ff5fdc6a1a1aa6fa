"""Decide how many messages a claim without Lua may take, so that it stays small in bytes.

A claim gets its messages unseen. So the memory of each list is compared with what it would use if
all its messages were like the last ones. If that leaves room for large ones, few are taken.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from redis import ResponseError

from taskmq.transport import MAX_BATCH_BYTES

from .pipelines import Command, Pipelines

__all__ = ["ListSizes"]

FEW = 2
"""Messages that one claim takes from a list that may have large ones."""
TOLERANCE = 1.5
SAMPLES = 5000
"""Nodes of a list, of up to 8 KB or one message each, that the server measures."""


class ListSizes:
    """Not thread-safe."""

    def __init__(self) -> None:
        self._typical: dict[str, int] = {}  # the mean size of the last claim, while a list has more
        self._used: dict[str, int] = {}
        self._can_measure: bool | None = None

    def lengths(self, redis: Pipelines, keys: Sequence[str]) -> list[int]:
        """The length of each list. The same round trip measures those that are being drained."""
        measured = [key for key in keys if key in self._typical]
        if measured and self._can_measure is None:
            self._can_measure = _is_allowed(redis, _usage(measured[0]))
        usages = [_usage(key) for key in measured] if self._can_measure else []
        replies = redis.send([*(("LLEN", key) for key in keys), *usages])
        self._used = dict(zip(measured, replies[len(keys) :], strict=False))
        return replies[: len(keys)]

    def most(self, key: str, length: int) -> int:
        """How many messages one claim may take from a list."""
        typical, used = self._typical.get(key), self._used.get(key) or 0
        if typical is None or used - length * typical * TOLERANCE > MAX_BATCH_BYTES:
            return FEW
        return max(1, MAX_BATCH_BYTES // typical)

    def record(self, claimed: Sequence[tuple[str, int]], lengths: Mapping[str, int]) -> None:
        """Note the list and the size of each claimed message."""
        for key, length in lengths.items():
            if not length:
                self._typical.pop(key, None)
            elif sizes := [size for source, size in claimed if source == key]:
                self._typical[key] = max(1, sum(sizes) // len(sizes))


def _usage(key: str) -> Command:
    return "MEMORY", "USAGE", key, "SAMPLES", SAMPLES


def _is_allowed(redis: Pipelines, command: Command) -> bool:
    try:
        redis.call(*command)
    except ResponseError:
        return False
    return True

"""Decide how many messages a claim without Lua may take, so that it stays small in bytes.

A claim cannot see its messages in advance. So each list's memory use is compared with what it would
be if all its messages were like the last ones. If the difference leaves room for large messages,
only a few are taken.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from redis import ResponseError

from taskmq.transport import MAX_BATCH_BYTES

from .pipelines import Command, Pipelines

__all__ = ["ListSizes"]

CAUTIOUS_COUNT = 2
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
        """The length of each list. The same round trip measures the memory of the lists being
        drained."""
        measured = [key for key in keys if key in self._typical]
        if measured and self._can_measure is None:
            self._can_measure = _is_allowed(redis, _usage(measured[0]))
        usages = [_usage(key) for key in measured] if self._can_measure else []
        replies = redis.send([*(("LLEN", key) for key in keys), *usages])
        self._used = dict(zip(measured, replies[len(keys) :], strict=False))
        return replies[: len(keys)]

    def claim_limit(self, key: str, length: int) -> int:
        """How many messages one claim may take from a list."""
        typical, used = self._typical.get(key), self._used.get(key) or 0
        if typical is None or used - length * typical * TOLERANCE > MAX_BATCH_BYTES:
            return CAUTIOUS_COUNT
        return max(1, MAX_BATCH_BYTES // typical)

    def record(self, claimed: Sequence[tuple[str, int]], lengths: Mapping[str, int]) -> None:
        """Record the list and size of each claimed message."""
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

"""The backlog of a stream subscription, as status pages and metrics read it."""

from __future__ import annotations

from typing import Protocol, runtime_checkable

import msgspec

from taskmq.records import QueueStats

__all__ = ["StreamSource", "StreamStats", "stream_stats_of"]


class StreamStats(msgspec.Struct, frozen=True, kw_only=True):
    """The backlog of one subscription."""

    stream: str
    group: str
    handler: str
    queue: str
    priority: int
    lag: int = 0
    """Entries that were never delivered to the group."""
    lag_is_exact: bool = True
    """False if counting stopped early, so that ``lag`` is a lower bound."""
    pending: int = 0
    """Entries that were delivered and are not acknowledged."""
    released: int = 0
    """The part of ``pending`` that workers gave back."""
    oldest_unread_at: float | None = None
    longest_idle: float = 0.0
    """Seconds since delivery: the maximum among the 1,000 oldest pending entries."""
    redelivered: int = 0
    """How many of those were delivered more than once."""
    error: str | None = None
    """Why the stream could not be read."""

    def as_queue(self) -> QueueStats:
        """Its share of its queue's depth."""
        ready = self.lag + self.released
        return QueueStats(
            queue=self.queue,
            ready=ready,
            running=self.pending - self.released,
            oldest_ready_at=self.oldest_unread_at,
            ready_by_priority={self.priority: ready} if ready else {},
        )


@runtime_checkable
class StreamSource(Protocol):
    """A transport that also reads stream subscriptions."""

    def stream_stats(self) -> list[StreamStats]:
        """The backlog of each subscription."""


def stream_stats_of(transport: object) -> list[StreamStats]:
    """`StreamSource.stream_stats`, or an empty list."""
    return list(transport.stream_stats()) if isinstance(transport, StreamSource) else []

"""Measure the backlog of a subscription."""

from __future__ import annotations

from msgspec.structs import replace

from taskmq.config import Config
from taskmq.errors import ConfigError, TransportError
from taskmq.transport.stream_stats import StreamStats

from .consumers import RELEASED
from .entries import added_at
from .group import Pending, groups_of
from .server import GroupMissing, StreamServer, id_after
from .subscription import Subscription

__all__ = ["stats_of"]

PAGE = 1000
MAX_COUNTED = 10_000
"""Entries that are read to count a backlog for which Redis reports no lag."""


def stats_of(subscription: Subscription, config: Config) -> StreamStats:
    """Read the backlog. Nothing is written, so a group that does not exist is not created."""
    pattern = subscription.pattern(config)
    empty = StreamStats(
        stream=subscription.stream,
        group=subscription.group,
        handler=pattern.task,
        queue=pattern.queue,
        priority=pattern.priority,
    )
    try:
        server = subscription.server()
        info = groups_of(server).get(subscription.group.encode())
        if info is not None:
            stats = _with_pending(empty, server) if info[b"pending"] else empty
            return _with_lag(stats, server, info[b"last-delivered-id"], info.get(b"lag"))
        if subscription.start == "$":
            return empty
        start = subscription.start if "-" in subscription.start else f"{subscription.start}-0"
        return _with_lag(empty, server, start.encode(), None)
    except GroupMissing:
        return empty
    except (ConfigError, TransportError) as error:
        return replace(empty, error=str(error))


def _with_pending(stats: StreamStats, server: StreamServer) -> StreamStats:
    count, _, _, consumers = server.call("XPENDING", stats.stream, stats.group)
    rows = server.call("XPENDING", stats.stream, stats.group, "-", "+", str(PAGE))
    oldest = [Pending(*row) for row in rows]
    return replace(
        stats,
        pending=count,
        released=int(dict(consumers or ()).get(RELEASED.encode(), 0)),
        longest_idle=max((each.idle_ms for each in oldest), default=0) / 1000,
        redelivered=sum(each.deliveries > 1 for each in oldest),
    )


def _with_lag(
    stats: StreamStats, server: StreamServer, position: bytes, reported: int | None
) -> StreamStats:
    """Redis reports no lag after a deletion or an arbitrary start, or before version 7."""
    first = server.call("XRANGE", stats.stream, id_after(position), "+", "COUNT", "1")
    if not first:
        return stats
    stats = replace(stats, oldest_unread_at=added_at(first[0][0].decode()))
    length = server.call("XLEN", stats.stream)
    if not server.call("XRANGE", stats.stream, "-", position, "COUNT", "1"):
        return replace(stats, lag=length)  # the reported lag may include trimmed entries
    if reported:
        return replace(stats, lag=reported)
    if (unread := _count(server, id_after(position), b"+")) < MAX_COUNTED:
        return replace(stats, lag=unread)
    if (read := _count(server, b"-", position)) < MAX_COUNTED:
        return replace(stats, lag=length - read)
    return replace(stats, lag=unread, lag_is_exact=False)


def _count(server: StreamServer, start: bytes, end: bytes) -> int:
    count = 0
    while count < MAX_COUNTED:
        page = server.call("XRANGE", server.stream, start, end, "COUNT", str(PAGE))
        count += len(page)
        if len(page) < PAGE:
            break
        start = id_after(page[-1][0])
    return count

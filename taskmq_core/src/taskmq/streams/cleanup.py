"""Delete finished entries from a stream that the app owns."""

from __future__ import annotations

from collections.abc import Sequence

from .group import groups_of
from .server import StreamServer

__all__ = ["delete_acknowledged", "trim"]


def delete_acknowledged(server: StreamServer, ids: Sequence[bytes]) -> None:
    """Delete entries that a group has acknowledged, unless another group may need them."""
    if len(groups_of(server)) == 1:
        server.call("XDEL", server.stream, *ids)


def trim(server: StreamServer) -> None:
    """Delete the entries before the oldest that any group has pending or unread."""
    # Positions are read first: an entry that is delivered meanwhile lies after them.
    needed = []
    for name, info in groups_of(server).items():
        milliseconds, sequence = _parts(info[b"last-delivered-id"])
        needed.append((milliseconds, sequence + 1))
        count, oldest, *_ = server.call("XPENDING", server.stream, name)
        if count:
            needed.append(_parts(oldest))
    if needed:
        server.call("XTRIM", server.stream, "MINID", "{}-{}".format(*min(needed)))


def _parts(entry_id: bytes) -> tuple[int, int]:
    milliseconds, sequence = entry_id.split(b"-")
    return int(milliseconds), int(sequence)

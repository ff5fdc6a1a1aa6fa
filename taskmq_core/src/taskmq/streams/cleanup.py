"""Delete finished entries from a stream that the app owns."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.errors import TransportError

from .group import groups_of
from .server import StreamServer, id_after, id_parts

__all__ = ["delete_acknowledged", "trim"]

DELETED_AT_ONCE = 1000


def delete_acknowledged(server: StreamServer, ids: Sequence[bytes]) -> None:
    """Delete entries that a group has acknowledged, unless another group may need them."""
    if len(groups_of(server)) == 1:
        server.call("XDEL", server.stream, *ids)


def trim(server: StreamServer) -> None:
    """Delete the entries before the oldest that any group has pending or unread."""
    # Positions are read first: an entry that is delivered meanwhile lies after them.
    needed = []
    for name, info in groups_of(server).items():
        needed.append(id_after(info[b"last-delivered-id"]))
        count, oldest, *_ = server.call("XPENDING", server.stream, name)
        if count:
            needed.append(oldest)
    if not needed:
        return
    first = min(needed, key=id_parts)
    try:
        server.call("XTRIM", server.stream, "MINID", first)
    except TransportError as error:
        if "syntax error" not in str(error):
            raise
        _delete_before(server, first)


def _delete_before(server: StreamServer, first: bytes) -> None:
    """For Redis 6.0, which cannot trim by id."""
    while True:
        page = server.call("XRANGE", server.stream, "-", first, "COUNT", str(DELETED_AT_ONCE))
        ids = [entry[0] for entry in page if entry[0] != first]
        if not ids:
            return
        server.call("XDEL", server.stream, *ids)

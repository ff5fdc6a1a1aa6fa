"""The chord scripts in ``lua/`` as transactions, for a Redis that runs no Lua.

Each function takes the keys and arguments of its script, and returns the same reply.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from .redis_pool import borrowed, round_trip

__all__ = ("add_part", "clean_up", "count_part", "extend_claim")

DONE = "done"


def count_part(client: Any, keys: Sequence[Any], args: Sequence[Any]) -> list[Any]:
    """``chord_part.lua``, in two round trips; redis-py's own transaction would take four."""
    results, added, size, counted, group, claim = keys
    task_id, value, ordered, score, chord_ttl, group_ttl, claim_ttl, token = args
    member = f"{task_id}:{score}"
    guard = _guard(counted, member)
    checks = [("WATCH", claim, guard), ("GET", claim), ("SISMEMBER", counted, member)]
    adding: list[Any] = [("SET", guard, 1), ("DEL", guard), ("SADD", counted, member)]
    adding.append(("ZADD", results, score, value) if ordered else ("RPUSH", results, value))
    rest: list[Any] = [
        ("EXPIRE", key, chord_ttl) for key in (results, added, size, counted) if chord_ttl
    ]
    if chord_ttl and group_ttl:
        rest.append(("EXPIRE", group, group_ttl))
    rest += [("ZCARD" if ordered else "LLEN", results), ("GET", added), ("GET", size)]
    replies = None
    with borrowed(client.connection_pool) as connection:
        while replies is None:  # a watched key has changed
            _, holder, is_counted = round_trip(connection, checks)
            if _text(holder) == DONE:
                round_trip(connection, [("UNWATCH",)])
                return [-1, 0, 0, 0]
            writes = rest if is_counted else [*adding, *rest]
            replies = round_trip(connection, [("MULTI",), *writes, ("EXEC",)])[-1]
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply
    ready, extra, expected = replies[-3:]
    is_complete = expected is not None and ready == int(expected) + int(extra or 0)
    return [ready, extra, expected, is_complete and client.set(claim, token, ex=claim_ttl, nx=True)]


def add_part(client: Any, keys: Sequence[Any], args: Sequence[Any]) -> None:
    """``chord_add.lua``"""
    added, counted, claim = keys
    member = f"+{args[0]}"
    guard = _guard(counted, member)

    def add(pipe: Any) -> None:
        if _text(pipe.get(claim)) != DONE and not pipe.sismember(counted, member):
            pipe.multi()
            pipe.set(guard, 1).delete(guard).sadd(counted, member).incr(added)

    client.transaction(add, claim, guard)


def extend_claim(client: Any, keys: Sequence[Any], args: Sequence[Any]) -> None:
    """``chord_extend.lua``"""
    (claim, size), (token, seconds) = keys, args

    def extend(pipe: Any) -> None:
        holder = _text(pipe.get(claim))
        if holder == token or (holder is None and pipe.exists(size)):
            pipe.multi()
            pipe.set(claim, token, ex=seconds)

    client.transaction(extend, claim, size)


def clean_up(client: Any, keys: Sequence[Any], args: Sequence[Any]) -> None:
    """``chord_cleanup.lua``"""
    (claim, *parts), (token, seconds) = keys, args

    def clean(pipe: Any) -> None:
        if _text(pipe.get(claim)) == token:
            pipe.multi()
            pipe.delete(*parts).set(claim, DONE, ex=seconds)

    client.transaction(clean, claim)


def _guard(counted: Any, member: str) -> str:
    """A key that is only watched and touched, so that only two runs of one part conflict."""
    return f"{_text(counted)}.{member}"


def _text(value: Any) -> Any:
    return value.decode() if isinstance(value, bytes) else value

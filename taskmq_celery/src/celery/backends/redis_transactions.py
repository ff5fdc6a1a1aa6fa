"""The chord scripts in ``lua/`` as transactions, for a Redis that runs no Lua.

Each function takes the keys and arguments of its script, and returns the same reply.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

__all__ = ("add_part", "clean_up", "count_part", "extend_claim")

DONE = "done"


def count_part(client: Any, keys: Sequence[Any], args: Sequence[Any]) -> list[Any]:
    """``chord_part.lua``"""
    results, added, size, counted, group, claim = keys
    task_id, value, ordered, score, keep, keep_group, hold, token = args
    member = f"{task_id}:{score}"
    guard = _guard(counted, member)

    def count(pipe: Any) -> None:
        if _text(pipe.get(claim)) == DONE:
            return
        is_new = not pipe.sismember(counted, member)
        pipe.multi()
        if is_new:
            pipe.set(guard, 1).delete(guard).sadd(counted, member)
            _ = pipe.zadd(results, {value: score}) if ordered else pipe.rpush(results, value)
        if keep:
            for key in (results, added, size, counted):
                pipe.expire(key, keep)
            if keep_group:
                pipe.expire(group, keep_group)
        _ = pipe.zcard(results) if ordered else pipe.llen(results)
        pipe.get(added).get(size)

    replies = client.transaction(count, claim, guard)
    if not replies:
        return [-1, 0, 0, 0]
    ready, extra, wanted = replies[-3:]
    is_complete = wanted is not None and ready == int(wanted) + int(extra or 0)
    return [ready, extra, wanted, is_complete and client.set(claim, token, ex=hold, nx=True)]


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

"""Store a batch of jobs atomically."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple, cast

import msgspec

from taskmq.errors import IdempotencyConflict
from taskmq.jobs.envelope import Envelope, Sealed, fingerprint
from taskmq.jobs.ids import random_bits
from taskmq.transport import Enqueued
from taskmq.transports._capacity import make_room
from taskmq.transports._shared_fields import all_plain, is_unconstrained
from taskmq.transports._unique import UniquePlan

from . import fair, gates, key_order, keys, patterns, unique
from .capacity import SqliteRoom
from .dependency_links import Node, Stored, insert_links, link, look_up
from .rows import (
    DELAYED,
    FINISHED,
    MAX_INLINE_BYTES,
    READY,
    WAITING,
    in_row,
    insert_many,
    insert_similar,
)
from .statements import ENQUEUE as SQL

__all__ = ["enqueue", "is_plain_batch", "row_of", "single_row"]


class _Key(msgspec.Struct):
    """The job that an idempotency key belongs to."""

    job_id: str
    fingerprint: bytes
    ttl: float | None = None
    """Set for a key that this batch assigns."""
    is_merged: bool = False


def enqueue(connection: sqlite3.Connection, batch: Sequence[Sealed], now: float) -> list[Enqueued]:
    """See `taskmq.transport.Producer.enqueue`."""
    if not all_plain(batch, _is_plain) or fair.any_lines(connection):
        return _enqueue_linked(connection, batch, now)
    places = _insert(connection, batch, {}, now)
    return [
        Enqueued(sealed.envelope.id, place is not None)
        for sealed, place in zip(batch, places, strict=True)
    ]


def is_plain_batch(batch: Sequence[Sealed]) -> bool:
    """Whether no job needs more than its row, which is several times faster to store."""
    return all_plain(batch, _is_plain)


def _is_plain(sealed: Sealed) -> bool:
    return is_unconstrained(sealed) and not sealed.envelope.fail_fast


def single_row(sealed: Sealed, now: float) -> tuple[Any, ...] | None:
    """The values of statement ``insert_one``; ``None`` if the job cannot take that fast path."""
    envelope, data = sealed.envelope, sealed.data
    if envelope.after or not _is_plain(sealed) or len(data) > MAX_INLINE_BYTES:
        return None
    rest = _rest_of(envelope, token=_first_token(now), now=now, node=None)
    return (None, envelope.id, data, *rest)


def _insert(
    connection: sqlite3.Connection,
    batch: Collection[Sealed],
    nodes: Mapping[str, Node],
    now: float,
) -> list[int | None]:
    """Store jobs and their envelopes. Returns each job's ``seq``, or ``None`` if it existed."""
    (last,) = connection.execute(SQL["last_seq"]).fetchone()
    token = _first_token(now)
    groups = _group_similar(batch, nodes, token=token, now=now)
    inserted = 0
    for group in groups:
        inserted += _insert_group(connection, group, last + 1 + inserted)
    places: list[int | None] = list(range(last + 1, last + 1 + inserted))
    if inserted < len(batch):
        added = dict(connection.execute(SQL["added"], (last,)).fetchall())
        places = [added.pop(sealed.envelope.id, None) for sealed in batch]
    if any(None in group.envelopes for group in groups):
        apart = [
            (seq, sealed.data)
            for seq, sealed in zip(places, batch, strict=True)
            if seq is not None and in_row(sealed.data) is None
        ]
        insert_many(connection, SQL["insert_envelopes"], apart)
    return places


class _Group(NamedTuple):
    """Consecutive rows that differ only in id and envelope."""

    rest: tuple[Any, ...]
    first: Envelope
    ids: list[str]
    envelopes: list[bytes | None]
    """``None`` for a large envelope, which is stored outside the row."""


def _insert_group(connection: sqlite3.Connection, group: _Group, seq: int) -> int:
    """Store jobs starting at ``seq``, the next free position. Returns how many were new."""
    rest, first, ids, envelopes = group
    shared = None
    if len(ids) >= patterns.MIN_JOBS and None not in envelopes:
        shared = patterns.split(first, ids, cast("list[bytes]", envelopes))
    if shared is None:
        return insert_similar(connection, SQL["insert_similar"], (ids, envelopes), (*rest, None))
    pattern, own = shared
    inserted = insert_similar(connection, SQL["insert_similar"], (ids, own), (*rest, seq))
    if inserted:
        patterns.store(connection, seq, inserted, pattern)
    return inserted


def _group_similar(
    batch: Iterable[Sealed], nodes: Mapping[str, Node], *, token: int, now: float
) -> list[_Group]:
    groups: list[_Group] = []
    seen: Envelope | None = None
    for sealed in batch:
        envelope, pattern = sealed.envelope, sealed.pattern
        if pattern is None or pattern is not seen or envelope.after:
            node = nodes.get(envelope.id)
            rest = _rest_of(envelope, token=token, now=now, node=node)
            if not groups or groups[-1].rest != rest:
                groups.append(_Group(rest, envelope, [], []))
                _, _, ids, envelopes = groups[-1]
            seen = pattern if node is None else None
        ids.append(envelope.id)
        data = sealed.data
        envelopes.append(data if len(data) <= MAX_INLINE_BYTES else None)
    return groups


def _first_token(now: float) -> int:
    # Each delivery increments the token. The time and 16 random bits keep a job that was deleted
    # and stored again from reusing its earlier tokens.
    return int(now * 1000) << 20 | random_bits(16) << 4


def row_of(envelope: Envelope, seq: int, *, token: int, now: float) -> tuple[Any, ...]:
    """The values of statement ``insert_jobs``, for a job whose envelope is stored apart."""
    return (seq, envelope.id, None, *_rest_of(envelope, token=token, now=now, node=None))


def _rest_of(envelope: Envelope, *, token: int, now: float, node: Node | None) -> tuple[Any, ...]:
    eta = envelope.eta
    phase, state, visible_at, due_at, finished_at = READY, "QUEUED", now, None, None
    if eta is not None and eta > now:
        phase, visible_at, due_at = DELAYED, eta, eta
    dependencies = pending = 0
    if node is not None:
        dependencies, pending = len(node.met), node.pending
        if node.skipped:
            phase, state, finished_at = FINISHED, "SKIPPED", now
            due_at = now + envelope.result_ttl
        elif pending:
            phase, state, due_at = WAITING, "WAITING", None
    return (
        phase,
        state,
        envelope.queue,
        envelope.priority,
        token,
        dependencies,
        pending,
        visible_at,
        due_at,
        envelope.expires_at,
        envelope.result_ttl,
        envelope.store_result,
        envelope.ack == "on_receipt",
        envelope.max_deliveries,
        envelope.task,
        now,
        finished_at,
        envelope.key,
        envelope.workflow,
    )


# -- keys and dependencies -----------------------------------------------------------------------


def _enqueue_linked(
    connection: sqlite3.Connection, batch: Sequence[Sealed], now: float
) -> list[Enqueued]:
    """The general path: resolve keys, dependencies, capacities, fair turns and limits."""
    names = {sealed.envelope.id for sealed in batch}
    names |= {each.job for sealed in batch for each in sealed.envelope.after}
    stored = look_up(connection, names)
    held = _keys(connection, batch, now)
    new: dict[str, Sealed] = {}
    last_in_order = partial(key_order.last, connection)
    plan = UniquePlan(partial(unique.holder_of, connection), last_in_order, now)
    answers = [_accept(sealed, stored, held, plan, new) for sealed in batch]
    nodes = link(_envelopes(new), stored)
    if make_room(SqliteRoom(connection, now), new.values()):
        stored = look_up(connection, names)
        nodes = link(_envelopes(new), stored)  # again: it may wait for one that was dropped
    places = _insert(connection, new.values(), nodes, now)
    placed = list(_placed(places, new))
    in_turns = fair.any_lines(connection) or any(envelope.fair for _, envelope in placed)
    if in_turns:
        fair.enter(connection, placed)
    if any(envelope.limits for _, envelope in placed):
        gates.place(connection, placed, now, in_turns=in_turns)
    if held:
        _assign_keys(connection, held, now)
    insert_links(connection, placed, nodes, stored)
    unique.apply(connection, plan, now)
    return answers


def _assign_keys(connection: sqlite3.Connection, held: Mapping[str, _Key], now: float) -> None:
    new = [(name, key, key.ttl) for name, key in held.items() if key.ttl is not None]
    rows = [(name, key.job_id, key.fingerprint, now + ttl) for name, key, ttl in new]
    connection.executemany(SQL["insert_key"], rows)
    keys.record_ttls(connection, [(k.job_id, name, ttl) for name, k, ttl in new if k.is_merged])
    keys.prepare(connection)


def _keys(connection: sqlite3.Connection, batch: Sequence[Sealed], now: float) -> dict[str, _Key]:
    names = {sealed.envelope.key for sealed in batch if sealed.envelope.key is not None}
    return {name: _Key(*held) for name, held in keys.holders(connection, names, now).items()}


def _accept(
    sealed: Sealed,
    stored: Mapping[str, Stored],
    taken: dict[str, _Key],
    plan: UniquePlan,
    new: dict[str, Sealed],
) -> Enqueued:
    envelope = sealed.envelope
    if envelope.id in stored or envelope.id in new:
        return Enqueued(envelope.id, False)
    if envelope.key is not None and (held := taken.get(envelope.key)) is not None:
        _check_fingerprint(envelope, held)
        return Enqueued(held.job_id, False)
    job_id = plan.resolve(sealed)
    if envelope.key is not None:
        is_merged = job_id != envelope.id
        taken[envelope.key] = _Key(job_id, fingerprint(envelope), envelope.key_ttl, is_merged)
    if job_id == envelope.id:
        new[job_id] = sealed
    return Enqueued(job_id, job_id == envelope.id)


def _check_fingerprint(envelope: Envelope, held: _Key) -> None:
    if fingerprint(envelope) != held.fingerprint:
        raise IdempotencyConflict(
            f"key {envelope.key!r} is in use by job {held.job_id}, which has another task or other "
            f"arguments than this call of {envelope.task}; nothing was stored",
            key=envelope.key or "",
            job_id=held.job_id,
        )


def _placed(
    places: Sequence[int | None], new: Mapping[str, Sealed]
) -> Iterator[tuple[int, Envelope]]:
    """The new jobs, with their ``seq``."""
    for seq, envelope in zip(places, _envelopes(new), strict=True):
        if seq is not None:
            yield seq, envelope


def _envelopes(new: Mapping[str, Sealed]) -> Iterator[Envelope]:
    return (sealed.envelope for sealed in new.values())

"""Store a large workflow in slices, all or none, without blocking Redis for long.

The producer uploads the slices to a hash that expires. One step commits them. Then each script
applies one slice: first all jobs, waiting; then their dependencies; last the jobs without any are
queued. So nothing runs before the whole graph is stored. If the producer dies after the commit, a
worker's maintenance applies the rest.

When a job with thousands of dependents succeeds, they are updated in slices in the same way.
"""

from __future__ import annotations

import hashlib
import logging
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import TypeVar

from taskmq.envelope import Sealed
from taskmq.errors import TransportError, TransportUnavailable, UnknownDependency
from taskmq.support import deadlines
from taskmq.transport import MAX_BATCH_BYTES, Enqueued

from .server import Server
from .wire import Arguments, encode, entry_of

__all__ = ["apply_slices", "enqueue_in_slices", "needs_slices"]

logger = logging.getLogger("taskmq.redis")

T = TypeVar("T")

SLICE = 1000
"""Jobs or dependencies in one script, which then takes some 20 ms."""
UPLOAD_TTL = 3600
ABANDONED_AFTER = 20.0
"""Seconds without progress after which workers apply a committed batch."""


def needs_slices(batch: Sequence[Sealed]) -> bool:
    """Whether a batch is a large workflow that the store cannot refuse half way."""
    if len(batch) < 2 or batch[0].envelope.workflow is None:
        return False
    weight = len(batch) + sum([len(each.envelope.after) for each in batch])
    if weight <= 4 * SLICE and sum([len(each.data) for each in batch]) <= 2 * MAX_BATCH_BYTES:
        return False
    return all(each.envelope.key is None and each.capacity is None for each in batch)


def enqueue_in_slices(
    server: Server, batch: Sequence[Sealed], now: float | None, lists: object
) -> list[Enqueued]:
    """See `taskmq.transport.Producer.enqueue`. A call that is repeated resumes the first one.

    The caller's deadline applies to each slice: all of them can take longer on a healthy server.
    """
    limit = deadlines.left(math.inf)
    jobs = {each.envelope.id: each for each in reversed(batch)}
    unique = [each for each in batch if jobs[each.envelope.id] is each]
    with deadlines.anew(limit):
        _check_dependencies(server, unique)
    name = hashlib.blake2b("\0".join(jobs).encode(), digest_size=16).hexdigest()
    count = 0
    try:
        for count, part in enumerate(_slices(unique), 1):
            where = {"now": now, "name": name, "number": count, "ttl": UPLOAD_TTL}
            with deadlines.anew(limit):
                server.send("stage", encode(where), encode(part))
    except TransportUnavailable:
        raise
    except TransportError:  # such as a full server: an impossible count discards the upload
        with suppress(TransportError), deadlines.anew(limit):
            _apply_one(server, name, now, lists, count=-1)
        raise
    with deadlines.anew(limit):
        left, existing = _apply_one(server, name, now, lists, count=count)
    if left < 0:
        raise TransportUnavailable(
            f"Redis lost part of a workflow of {len(unique):,} jobs while it was uploaded; "
            "nothing was stored"
        )
    try:
        existing += apply_slices(server, name, now, lists, limit) if left else []
    except TransportError as error:
        logger.warning("a workflow is committed, and workers will finish storing it: %s", error)
    known = {each.decode() for each in existing}
    return [
        Enqueued(each.envelope.id, each.envelope.id not in known and jobs[each.envelope.id] is each)
        for each in batch
    ]


def apply_slices(
    server: Server, name: str, now: float | None, lists: object, limit: float = math.inf
) -> list[bytes]:
    """Apply the rest of a committed batch, each slice within ``limit`` seconds. Returns the ids
    that were stored already."""
    left, existing = 1, list[bytes]()
    while left > 0:
        with deadlines.anew(limit):
            left, more = _apply_one(server, name, now, lists)
        existing += more
    return existing


def _apply_one(
    server: Server, name: str, now: float | None, lists: object, count: int | None = None
) -> tuple[int, list[bytes]]:
    arguments = {"now": now, "name": name, "count": count, "lists": lists}
    left, existing = server.run("apply_slice", {**arguments, "abandoned_after": ABANDONED_AFTER})
    return left, existing


def _check_dependencies(server: Server, batch: Sequence[Sealed]) -> None:
    own = {each.envelope.id for each in batch}
    outside = {
        need.job: each.envelope
        for each in batch
        for need in each.envelope.after
        if need.job not in own
    }
    for names in _pages(outside, _one):
        for name, record in zip(names, server.ask("HMGET", "jobs", *names), strict=True):
            if record is None:
                raise UnknownDependency(
                    f"job {outside[name].id} ({outside[name].task}) waits for job {name}, which "
                    "is neither in its batch nor in the store; nothing was stored"
                )


def _slices(batch: Sequence[Sealed]) -> Iterator[Arguments]:
    after = {
        each.envelope.id: list(dict.fromkeys(need.job for need in each.envelope.after))
        for each in batch
    }
    for page in _pages(batch, lambda each: 1 + len(each.data) * SLICE // MAX_BATCH_BYTES):
        counts = [len(after[each.envelope.id]) or 1 for each in page]
        yield {
            "entries": [
                {**entry_of(each), "after": [], "pending": count}
                for each, count in zip(page, counts, strict=True)
            ]
        }
    # A job outside the batch may have ended: its dependents can run once they are linked to it.
    for is_inside in (True, False):
        links = (
            (job_id, part)
            for job_id, names in after.items()
            for part in _pages([name for name in names if (name in after) is is_inside], _one)
        )
        yield from ({"links": page} for page in _pages(links, lambda link: len(link[1])))
    roots = (job_id for job_id, names in after.items() if not names)
    yield from ({"roots": page} for page in _pages(roots, _one))


def _one(_: object) -> int:
    return 1


def _pages(items: Iterable[T], weight_of: Callable[[T], int]) -> Iterator[list[T]]:
    page: list[T] = []
    weight = 0
    for item in items:
        page.append(item)
        weight += weight_of(item)
        if weight >= SLICE:
            yield page
            page, weight = [], 0
    if page:
        yield page

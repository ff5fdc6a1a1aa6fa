"""Store a large batch in slices, all or none, without blocking Redis for long.

The producer uploads the slices to a hash that expires. One step commits them. Then each script
applies one slice. If the producer dies after the commit, a worker's maintenance applies the rest.

A workflow's slices are first all jobs, waiting; then their dependencies; last the jobs without any
are queued. So nothing runs before the whole graph is stored. Independent jobs are queued slice by
slice, and their idempotency keys are checked during the upload.

The dependents of a job that has thousands of them are updated in slices in the same way.
"""

from __future__ import annotations

import hashlib
import logging
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import TypeVar

from taskmq.base import deadlines
from taskmq.errors import TransportError, TransportUnavailable, UnknownDependency
from taskmq.jobs.envelope import Sealed
from taskmq.transport import MAX_BATCH_BYTES, Enqueued
from taskmq.transports._staged_batches import has_conflicting_keys

from .refusals import refusal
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
    """Whether a batch is large, and the store can find any reason to refuse it beforehand."""
    edges = sum([len(each.envelope.after) for each in batch])
    if batch[0].envelope.workflow is None and edges:
        return False
    is_small = len(batch) + edges <= 4 * SLICE
    if is_small and sum([len(each.data) for each in batch]) <= 2 * MAX_BATCH_BYTES:
        return False
    if any(each.capacity is not None for each in batch):
        return False
    if _is_graph(batch):
        return all(each.envelope.key is None for each in batch)
    return not has_conflicting_keys(batch)


def _is_graph(batch: Sequence[Sealed]) -> bool:
    return batch[0].envelope.workflow is not None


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
    is_graph = _is_graph(batch)
    has_keys = any(each.envelope.key is not None for each in unique)
    count = 0
    try:
        for count, part in enumerate((_graph_slices if is_graph else _job_slices)(unique), 1):
            where = {"now": now, "name": name, "number": count, "ttl": UPLOAD_TTL}
            with deadlines.anew(limit):
                error = server.send("stage", encode({**where, "has_keys": has_keys}), encode(part))
            if error:
                raise refusal(error)
    except TransportUnavailable:
        raise
    except TransportError:  # such as a full server: an impossible count discards the upload
        with suppress(TransportError), deadlines.anew(limit):
            _apply_one(server, name, now, lists, count=-1)
        raise
    with deadlines.anew(limit):
        left, first = _apply_one(server, name, now, lists, count=count)
    if left < 0:
        raise TransportUnavailable(
            f"Redis lost part of a batch of {len(unique):,} jobs while it was uploaded; "
            "nothing was stored"
        )
    applied, duplicates = 1, first or {}
    try:
        for more in _apply_rest(server, name, now, lists, limit) if left else ():
            duplicates |= more
            applied += 1
    except TransportError as error:
        logger.warning("a batch is committed, and workers will finish storing it: %s", error)
    may_merge = has_keys or (not is_graph and any(each.envelope.unique for each in unique))
    if may_merge and applied != count:
        raise TransportUnavailable(
            f"storing a batch of {len(unique):,} jobs was interrupted. All of it will be stored, "
            "but the ids of its duplicates are unknown; submit it again to get them"
        )
    ids = [each.envelope.id for each in batch]
    return [
        Enqueued(duplicates.get(own, own), own not in duplicates and jobs[own] is each)
        for own, each in zip(ids, batch, strict=True)
    ]


def apply_slices(server: Server, name: str, now: float | None, lists: object) -> None:
    """Apply the rest of a committed batch, a fan-out or a cascade."""
    for _ in _apply_rest(server, name, now, lists, math.inf):
        pass


def _apply_rest(
    server: Server, name: str, now: float | None, lists: object, limit: float
) -> Iterator[dict[str, str]]:
    """Apply each slice within ``limit`` seconds, and yield its duplicates."""
    left = 1
    while left > 0:
        with deadlines.anew(limit):
            left, duplicates = _apply_one(server, name, now, lists)
        if duplicates is not None:
            yield duplicates


def _apply_one(
    server: Server, name: str, now: float | None, lists: object, count: int | None = None
) -> tuple[int, dict[str, str] | None]:
    """Returns the number of slices left, and for each duplicate the id of the stored job. The
    latter is ``None`` if another call has applied the last slice."""
    arguments = {"now": now, "name": name, "count": count, "lists": lists}
    left, pairs = server.run("apply_slice", {**arguments, "abandoned_after": ABANDONED_AFTER})
    if pairs is None:
        return left, None
    return left, {own.decode(): stored.decode() for own, stored in pairs}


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


def _job_slices(batch: Sequence[Sealed]) -> Iterator[Arguments]:
    return ({"entries": list(map(entry_of, page))} for page in _pages(batch, _weight))


def _graph_slices(batch: Sequence[Sealed]) -> Iterator[Arguments]:
    after = {
        each.envelope.id: list(dict.fromkeys(need.job for need in each.envelope.after))
        for each in batch
    }
    for page in _pages(batch, _weight):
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


def _weight(sealed: Sealed) -> int:
    return 1 + len(sealed.data) * SLICE // MAX_BATCH_BYTES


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

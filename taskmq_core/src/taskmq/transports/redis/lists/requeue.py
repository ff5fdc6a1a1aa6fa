"""Move queued inbound jobs back to their lists, as messages.

The jobs are listed first and sorted, because the store's indexes do not have them in the order in
which they were queued. Then one script reads a slice of them, and another replaces each job by its
message if the job has not changed in between. A task is therefore in exactly one place, wherever
the caller is interrupted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from taskmq.transport import MAX_BATCH_BYTES
from taskmq.transports.redis.wire import Arguments, raw_bytes

from .recovery import Run

__all__ = ["QueuedMessage", "Slice", "ensure_placeholders", "return_jobs", "return_messages"]

INDEXES = ("delayed", "held", "ready")
"""In the order in which a job passes through them, so that a job which moves on is still seen."""
SLICE = 500
"""The most jobs in one script."""
PAGES_AT_ONCE = 20
"""Pages that are listed before the caller can stop."""


class QueuedMessage(NamedTuple):
    """A message that waits in the store, as a job."""

    message: bytes
    attempt: int
    visible_at: float


Rewrite = Callable[[QueuedMessage], bytes | None]
"""Gives the message to push for a job, or ``None`` to leave the job in the store."""


class _Listed(NamedTuple):
    """A job in the reply of find_messages.lua."""

    id: bytes
    token: int
    seq: int
    queued_at: bytes
    is_behind_list: int

    def push_order(self) -> tuple[int, float, int]:
        """The last job is pushed to the head of the list first, so that the first one ends up in
        front. Those that are pushed to the end go in their own order."""
        if self.is_behind_list:
            return 0, 0.0, self.seq
        return 1, -float(self.queued_at), -self.seq


class _Found(NamedTuple):
    """A message in the reply of read_messages.lua."""

    id: bytes
    token: int
    priority: int
    message: bytes
    attempt: int
    visible_at: bytes


class Slice(NamedTuple):
    """The outcome of one slice."""

    returned: int
    left: Counter[int]
    """Numbers of the jobs that stay in the store and need a worker, by priority."""


def return_messages(
    run: Run,
    queue: str,
    rewrite: Rewrite,
    live_workers: Collection[str],
    horizon: float,
) -> Iterator[Slice]:
    """Return a queue's jobs, one slice for each item. Raises `TransportError`.

    The jobs that ``live_workers`` have copies of stay. A job that is due after ``horizon`` needs
    no worker.
    """
    wanted = {
        "queue": queue,
        "live_workers": dict.fromkeys(live_workers, True),
        "horizon": horizon,
        "max_bytes": MAX_BATCH_BYTES,
    }
    listed, left = dict[bytes, _Listed](), Counter[int]()
    for number, (rows, priorities) in enumerate(_pages(run, wanted), 1):
        listed.update((row[0], _Listed(*row)) for row in rows)
        left.update(priorities)
        if number % PAGES_AT_ONCE == 0:
            yield Slice(0, left)
            left = Counter()
    jobs = [(each.id, each.token) for each in sorted(listed.values(), key=_Listed.push_order)]
    for each in return_jobs(run, jobs, rewrite):
        yield Slice(each.returned, left + each.left)
        left = Counter()
    if left:
        yield Slice(0, left)


def return_jobs(run: Run, jobs: Sequence[tuple[bytes, int]], rewrite: Rewrite) -> Iterator[Slice]:
    """Return the jobs with these ids and tokens, one slice for each item."""
    start = 0
    while start < len(jobs):
        named = [(raw_bytes(job_id), token) for job_id, token in jobs[start : start + SLICE]]
        examined, rows = run("read_messages", {"jobs": named, "max_bytes": MAX_BATCH_BYTES})
        start += examined
        found = [_Found(*row) for row in rows]
        outcomes = _replace(run, found, rewrite) if found else []
        pairs = zip(found, outcomes, strict=True)
        left = Counter(each.priority for each, outcome in pairs if outcome == b"stays")
        yield Slice(outcomes.count(b"replaced"), left)


def _pages(run: Run, wanted: Arguments) -> Iterator[tuple[list[Any], list[int]]]:
    """For each page of each index: the jobs that can go back, and the priorities of the others."""
    for index in INDEXES:
        cursor, is_done = None, False
        while not is_done:
            arguments = {**wanted, "index": index}
            if cursor:
                arguments["cursor"] = raw_bytes(cursor)
            cursor, is_done, rows, priorities = run("find_messages", arguments)
            yield rows, priorities


def _replace(run: Run, found: Sequence[_Found], rewrite: Rewrite) -> list[bytes]:
    """Replace jobs by their messages. Returns the outcomes of return_messages.lua."""
    messages = []
    for each in found:
        payload = rewrite(QueuedMessage(each.message, each.attempt, float(each.visible_at)))
        messages.append((raw_bytes(each.id), each.token, raw_bytes(payload) if payload else False))
    return list(run("return_messages", {"messages": messages, "placeholders": []}))


def ensure_placeholders(run: Run, queue: str, counts: Mapping[int, int]) -> None:
    """Give a queue's lists at least these numbers of placeholders, by priority."""
    placeholders = [(queue, priority, count) for priority, count in counts.items()]
    run("return_messages", {"messages": [], "placeholders": placeholders})

"""Move queued inbound jobs back to their lists, as messages.

One script reads a slice of them, and another replaces each job by its message if the job has not
changed in between. A task is therefore in exactly one place, wherever the caller is interrupted.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from taskmq.transport import MAX_BATCH_BYTES

from .recovery import Run
from .wire import raw_bytes

__all__ = ["QueuedMessage", "Slice", "ensure_placeholders", "return_messages"]

INDEXES = ("delayed", "held", "ready")
"""In the order in which a job passes through them, so that a job which moves on is still seen.
Slices are pushed to the head of the list, so the job that is due first ends up in front."""


class QueuedMessage(NamedTuple):
    """A message that waits in the store, as a job."""

    message: bytes
    attempt: int
    visible_at: float


Rewrite = Callable[[QueuedMessage], bytes | None]
"""Gives the message to push for a job, or ``None`` to leave the job in the store."""


class _Found(NamedTuple):
    """A message in the reply of lua/find_messages.lua."""

    member: bytes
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
    for index in INDEXES:
        cursor, is_done = None, False
        while not is_done:
            arguments = {**wanted, "index": index}
            if cursor:
                arguments["cursor"] = raw_bytes(cursor)
            cursor, is_done, rows, priorities = run("find_messages", arguments)
            found = [_Found(*row) for row in rows]
            left = _replace(run, found, rewrite) if found else []
            cursor = left[-1].member if left else cursor
            priorities += [each.priority for each in left]
            yield Slice(len(found) - len(left), Counter(priorities))


def _replace(run: Run, found: Sequence[_Found], rewrite: Rewrite) -> list[_Found]:
    """Replace jobs by their messages, and return those that stay."""
    messages = []
    for each in found:
        payload = rewrite(QueuedMessage(each.message, each.attempt, float(each.visible_at)))
        messages.append((raw_bytes(each.id), each.token, raw_bytes(payload) if payload else False))
    replaced = run("return_messages", {"messages": messages, "placeholders": []})
    return [each for each, is_replaced in zip(found, replaced, strict=True) if not is_replaced]


def ensure_placeholders(run: Run, queue: str, counts: Mapping[int, int]) -> None:
    """Give a queue's lists at least these numbers of placeholders, by priority."""
    placeholders = [(queue, priority, count) for priority, count in counts.items()]
    run("return_messages", {"messages": [], "placeholders": placeholders})

"""Refuse a queue name that an operator has mistyped."""

from __future__ import annotations

from collections.abc import Iterable

from taskmq.base.validation import nearest
from taskmq.errors import ConfigError
from taskmq.transport import Transport

__all__ = ["check_queue", "known_queues"]


def known_queues(store: Transport, declared: Iterable[str]) -> set[str]:
    """The queues that the app, a job, a worker or a pause names."""
    return {
        *declared,
        *(each.queue for each in store.stats()),
        *(each.queue for each in store.paused()),
        *(name for worker in store.workers() for name in worker.queues),
    }


def check_queue(
    store: Transport, declared: Iterable[str], queue: str, *, may_be_new: bool = False
) -> None:
    """Raises `ConfigError` for an unknown queue. With ``may_be_new``, only if a known one has a
    similar name."""
    known = sorted(known_queues(store, declared))
    hint = nearest(queue, known)
    if queue not in known and (hint or not may_be_new):
        raise ConfigError(
            f"nothing was changed: no task, job or worker has the queue {queue!r}{hint or '.'} "
            "To use a new queue, first start its worker or pause it"
        )

"""Block until tasks finish in the engine, and return their result metadata."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from celery import exceptions
from celery._bridge.engine import engine_for, translated
from celery._bridge.results.meta import meta_of
from celery._bridge.results.retries import retried
from taskmq import Transport
from taskmq.base.threads.bounded_waits import wait_interruptibly
from taskmq.records import JobRecord
from taskmq.states import TERMINAL
from taskmq.transport.job_states import states_of

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["RESULT_POLL_INTERVAL", "wait", "wait_many"]

RESULT_POLL_INTERVAL = 1.0
"""Seconds between polls for an unknown id, whose job may not be stored yet."""
FIRST_PAGE = 16
LARGE_ENVELOPE = 2048
"""Bytes. Such a job, a wide join for example, is not read again at each wake-up."""


def wait(
    app: Celery,
    task_id: str,
    *,
    timeout: float | None = None,
    interval: float = RESULT_POLL_INTERVAL,
    on_interval: Callable[[], Any] | None = None,
) -> dict[str, Any] | None:
    """Block until a task finishes and return its record; ``None`` after ``timeout`` seconds.

    It wakes when the job ends, and calls ``on_interval`` every ``interval`` seconds meanwhile. A
    task that is unknown, ignored, or follows an ignored one is ``PENDING``.
    """
    with translated():
        engine = engine_for(app)
        deadline = None if timeout is None else time.monotonic() + timeout
        read = partial(retried, partial(engine.transport.get, [task_id]))
        record = read()[0]
        if record is not None and record.state not in TERMINAL:
            if len(record.envelope) > LARGE_ENVELOPE:
                read = partial(retried, partial(_whole_if_ended, engine.transport, task_id))
            listener = retried(partial(engine.transport.listen, jobs=[task_id]))
            try:
                while True:
                    listener.clear()
                    record = read()[0]
                    if record is None or record.state in TERMINAL:
                        break
                    left = None if deadline is None else deadline - time.monotonic()
                    if left is not None and left <= 0:
                        return None
                    pause = interval if on_interval else None
                    wait_interruptibly(
                        listener.wait,
                        min((each for each in (pause, left) if each is not None), default=None),
                    )
                    if on_interval is not None:
                        on_interval()
            finally:
                listener.close()
        return retried(partial(meta_of, app, engine, task_id, record))


def _whole_if_ended(store: Transport, job_id: str) -> list[JobRecord | None]:
    (state,) = found = states_of(store, [job_id])
    return store.get([job_id]) if state is not None and state.state in TERMINAL else found


def wait_many(
    app: Celery,
    task_ids: Sequence[str],
    *,
    timeout: float | None = None,
    interval: float = RESULT_POLL_INTERVAL,
    on_interval: Callable[[], Any] | None = None,
    finished: Callable[[list[str]], dict[str, dict[str, Any]]],
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the ids and records of tasks as they finish. Raises `celery.exceptions.TimeoutError`.

    It wakes when a job ends. Tasks mostly end in order, so it then reads from the first remaining
    one for as long as it finds results, and reads all of them once in `RESULT_POLL_INTERVAL`.
    ``finished`` returns the records of those tasks that have finished.
    """
    left = dict.fromkeys(task_ids)
    deadline = None if timeout is None else time.monotonic() + timeout
    with translated():
        listener = retried(partial(engine_for(app).transport.listen, jobs=list(left)))
    try:
        full_read_at = 0.0
        while True:
            listener.clear()
            now = time.monotonic()
            is_late = deadline is not None and now >= deadline
            size = FIRST_PAGE
            if is_late or now >= full_read_at:
                size, full_read_at = len(left), now + RESULT_POLL_INTERVAL
            unread = iter(list(left))
            while page := list(islice(unread, size)):
                found = finished(page)
                for task_id in found:
                    del left[task_id]
                yield from found.items()
                if len(found) * 2 < len(page):
                    break
                size *= 2
            if not left:
                return
            if on_interval is not None:
                on_interval()
            if is_late:
                raise exceptions.TimeoutError("The operation timed out.")
            now = time.monotonic()
            due = full_read_at, deadline, now + interval if on_interval else None
            wait_interruptibly(listener.wait, max(0.0, min(filter(None, due)) - now))
    finally:
        listener.close()

"""Block until tasks finish in the engine, and return their result metadata."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from celery import exceptions
from celery._bridge.engine import engine_for, translated
from celery._bridge.results.meta import FAILURE, PENDING, REVOKED, SUCCESS, meta_of
from celery._bridge.results.retries import retried
from taskmq.states import TERMINAL
from taskmq.support.bounded_waits import wait_interruptibly

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["RESULT_POLL_INTERVAL", "wait", "wait_many"]

RESULT_POLL_INTERVAL = 1.0
"""Seconds between polls for an unknown id, whose job may not be stored yet."""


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


def wait_many(
    app: Celery,
    task_ids: Sequence[str],
    *,
    timeout: float | None = None,
    interval: float = RESULT_POLL_INTERVAL,
    on_interval: Callable[[], Any] | None = None,
    stored_meta: Callable[[str], dict[str, Any]],
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the ids and records of tasks as they finish. Raises `celery.exceptions.TimeoutError`.

    It wakes when a job ends, and checks all remaining tasks in one round trip. ``stored_meta``
    returns the state that the application stored, since the engine has none for an ignored task.
    """
    left = list(dict.fromkeys(task_ids))
    deadline = None if timeout is None else time.monotonic() + timeout
    with translated():
        engine = engine_for(app)
        listener = retried(partial(engine.transport.listen, jobs=left))
    try:
        while left:
            listener.clear()
            with translated():
                records = retried(partial(engine.transport.get, left))
            pairs, ignored = list(zip(left, records, strict=True)), False
            for task_id, record in pairs:
                if record is None or record.state in TERMINAL:
                    meta = retried(partial(meta_of, app, engine, task_id, record))
                    if meta["status"] == PENDING:
                        meta = stored_meta(task_id)
                    if meta["status"] not in (SUCCESS, FAILURE, REVOKED):
                        ignored = True
                        continue
                    left.remove(task_id)
                    yield task_id, meta
            if not left:
                return
            if on_interval is not None:
                on_interval()
            remaining = None if deadline is None else deadline - time.monotonic()
            if remaining is not None and remaining <= 0:
                raise exceptions.TimeoutError("The operation timed out.")
            pause = interval if on_interval else RESULT_POLL_INTERVAL if ignored else None
            wait_interruptibly(
                listener.wait, min((e for e in (pause, remaining) if e is not None), default=None)
            )
    finally:
        listener.close()

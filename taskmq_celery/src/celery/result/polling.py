"""Poll for results: frequently at first, then every ``interval`` seconds."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from typing import TYPE_CHECKING, Any

from celery._bridge.results import fallback
from celery.exceptions import TimeoutError
from taskmq_celery.wire.mode import broker_of

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("FIRST_PAUSE", "SHORT_TIMEOUT", "engine_wakeups", "pauses", "poll")

FIRST_PAUSE, GROWTH, DEFAULT_INTERVAL = 0.005, 1.5, 0.5
SHORT_TIMEOUT = 1.0
"""Seconds. With a shorter timeout, ``get`` always begins by reading what is stored or queued."""


@contextmanager
def engine_wakeups(
    app: Celery, task_ids: Iterable[str], *, enabled: bool = True
) -> Iterator[Callable[[float], None]]:
    """A ``sleep`` that returns early when a shim worker with a job store ends one of the tasks."""
    with ExitStack() as stack:
        listener = None

        def sleep(seconds: float) -> None:
            nonlocal listener
            if seconds and listener is not None:
                listener.wait(seconds)
                listener.clear()
                return
            if seconds and enabled and broker_of(app.conf).records_every_job:
                ids = list(task_ids)
                listener = fallback.ask(app, lambda engine: engine.transport.listen(jobs=ids))
                if listener is not None:
                    stack.callback(listener.close)
                    return  # a task may have ended before the subscription
            time.sleep(seconds)

        yield sleep


def poll(
    app: Celery,
    finished: Callable[[list[str]], dict[str, dict[str, Any]]],
    task_ids: Iterable[str],
    timeout: float | None,
    interval: float | None,
    on_interval: Callable[[], Any] | None,
    *,
    wakeups: bool = True,
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the id and record of each task as ``finished`` finds it. Raises `TimeoutError`."""
    left = set(task_ids)
    with engine_wakeups(app, left, enabled=wakeups) as sleep:
        for pause in pauses(timeout, interval, on_interval):
            sleep(pause)
            found = finished(list(left))
            left.difference_update(found)
            yield from found.items()
            if not left:
                return


def pauses(
    timeout: float | None, interval: float | None, on_interval: Callable[[], Any] | None
) -> Iterator[float]:
    """Seconds to wait before each poll; the first is 0. Raises `TimeoutError` at the end."""
    interval = DEFAULT_INTERVAL if interval is None else interval
    started = due = time.monotonic()
    pause = FIRST_PAUSE
    yield 0.0
    while True:
        now = time.monotonic()
        if on_interval is not None and now >= due:
            due = now + interval
            on_interval()
        if timeout is not None and now - started >= timeout:
            raise TimeoutError("The operation timed out.")
        pause = min(pause, interval)
        yield pause if timeout is None else min(pause, started + timeout - now)
        pause *= GROWTH

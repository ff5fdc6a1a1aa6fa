"""Tasks in gevent's greenlets."""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from kombu.asynchronous import timer

from celery._bridge.worker import lacks_patches
from taskmq.base.late_binding import monotonic
from taskmq_celery.gevent_private import semaphore_of

from . import thread
from .base import apply_target

__all__ = ("TaskPool",)


def apply_timeout(
    *call: Any,
    timeout: float | None = None,
    timeout_callback: Callable[[bool, Any], Any] | None = None,
    apply_target: Callable[..., Any] = apply_target,
    Timeout: Any = None,  # noqa: N803  # Celery's parameter
    **options: Any,
) -> Any:
    """`apply_target`, interrupted after ``timeout`` seconds."""
    import gevent

    limit = Timeout or gevent.Timeout
    with suppress(limit), limit(timeout):
        return apply_target(*call, **{**options, "propagate": (limit,)})
    return timeout_callback(False, timeout) if timeout_callback else None


class Timer(timer.Timer):
    """A timer that starts a greenlet for each entry, for programs that drive a pool themselves."""

    _queue: Any

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        import gevent

        super().__init__(*args, **kwargs)

        class Scheduled(gevent.Greenlet):  # type: ignore[misc]  # gevent has no types
            cancel = gevent.Greenlet.kill

        self._queue, self._Greenlet, self._GreenletExit = set(), Scheduled, gevent.GreenletExit

    @property
    def queue(self) -> Any:
        return self._queue

    def _enter(self, eta: float, priority: int, entry: Any, *args: Any, **kwargs: Any) -> Any:
        scheduled = self._Greenlet.spawn_later(max(0.0, eta - monotonic()), entry)
        scheduled.entry, scheduled.eta, scheduled.priority = entry, eta, priority
        scheduled.link(self._entry_exit)
        self._queue.add(scheduled)
        return scheduled

    def _entry_exit(self, scheduled: Any) -> None:
        self._queue.discard(scheduled)
        with suppress(self._GreenletExit):
            scheduled.kill()

    def clear(self) -> None:
        for scheduled in list(self._queue):
            self._entry_exit(scheduled)


class TaskPool(thread.TaskPool):
    """Runs tasks in the engine's gevent pool. Direct calls use a ``gevent.pool.Pool``, or threads
    if the process is not monkey-patched."""

    name = engine_pool = "gevent"
    is_green = True
    signal_safe = task_join_will_block = False

    def on_start(self) -> None:
        self._pool_map: dict[int, Any] = {}
        if not lacks_patches("gevent"):
            from gevent.pool import Pool

            self._pool = Pool(self.limit)

    def on_stop(self) -> None:
        super().on_stop()
        if self._pool is not None:
            self._pool.join()

    def on_apply(
        self,
        target: Callable[..., Any],
        args: Any = None,
        kwargs: Any = None,
        callback: Callable[[Any], Any] | None = None,
        accept_callback: Callable[[int, float], Any] | None = None,
        timeout: float | None = None,
        timeout_callback: Callable[[bool, float], Any] | None = None,
        apply_target: Callable[..., Any] = apply_target,
        **_: Any,
    ) -> Any:
        """Run a call in a greenlet, whose ``id`` stands for its process id."""
        if self._pool is None:
            result = super().on_apply(target, args, kwargs, callback, accept_callback)
            if timeout and timeout_callback is not None:  # reported, but the thread goes on
                alarm = threading.Timer(timeout, timeout_callback, (False, timeout))
                alarm.start()
                result.f.add_done_callback(lambda _: alarm.cancel())
            return result
        run, seconds = apply_target, timeout or self.options.get("timeout")
        if seconds:
            run = partial(
                apply_timeout, timeout=seconds, timeout_callback=timeout_callback, apply_target=run
            )
        call = self._make_killable_target(target), args or (), kwargs, callback, accept_callback
        started: Any = self._pool.spawn(run, *call, getpid=lambda: id(started))
        self._pool_map[id(started)] = started
        started.link(lambda done: self._cleanup_after_job_finish(done, self._pool_map, id(done)))
        return started

    def terminate_job(self, pid: int, signal: Any = None) -> None:
        import gevent

        if pid in self._pool_map:
            gevent.kill(self._pool_map[pid])

    def _resize_by(self, by: int) -> None:
        semaphore = None if self._pool is None else semaphore_of(self._pool)
        if self._resize is None:
            self.limit = (self.limit or 0) + by
        else:
            self._resize(by)
        if semaphore is None:
            return
        self._pool.size += by
        if by < 0:
            semaphore.counter += by
        for _ in range(by):
            semaphore.release()

    @staticmethod
    def _make_killable_target(target: Callable[..., Any]) -> Callable[..., Any]:
        from greenlet import GreenletExit

        def run(*args: Any, **kwargs: Any) -> Any:
            with suppress(GreenletExit):
                return target(*args, **kwargs)
            return False, None, None

        return run

    @staticmethod
    def _cleanup_after_job_finish(greenlet: Any, running: dict[int, Any], pid: int) -> None:
        running.pop(pid, None)

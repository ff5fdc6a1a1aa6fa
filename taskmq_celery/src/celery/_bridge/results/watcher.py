"""Wait for results on behalf of coroutines: one thread reads them all, in batches.

Import it lazily: it loads asyncio.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import time
from collections import defaultdict
from collections.abc import Sequence
from typing import Any
from weakref import WeakValueDictionary

from kombu.exceptions import OperationalError

from celery import _state, states
from celery.exceptions import TimeoutError
from celery.result.polling import FIRST_PAUSE
from taskmq.frontend.tasks import WaiterThread

from . import fallback
from .retries import is_outage

__all__ = ("wait_for_results",)

logger = logging.getLogger("celery.backends.base")

PAGE = 1000
PAUSE_SHARE = 0.1
"""The pause between two reads of a result, as a share of the time waited so far."""
THROTTLE_FACTOR = 2.0
"""The thread rests this many times the duration of a round, to limit its load."""
LAST_READ_TIMEOUT = 0.5
"""Seconds after the caller's timeout at which a read that hangs is no longer awaited."""
OUTAGE_PAUSE = 0.5
IDLE_TIMEOUT = 5.0


class _Wait:
    """One call of `wait_for_results`."""

    def __init__(
        self,
        needed: Sequence[Any],
        fail_on: Sequence[Any],
        timeout: float | None,
        interval: float,
    ) -> None:
        self.needed, self.fail_on = list(needed), list(fail_on)
        self.future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()
        self.interval = interval
        self.started_at = self.due_at = time.monotonic()
        self.deadline = math.inf if timeout is None else self.started_at + timeout
        self.engine_lookups = fallback.Schedule()
        self.outage: BaseException | None = None

    def has_ended(self) -> bool:
        """Drop the finished results, unless one has failed."""
        if _first_failed(self.fail_on) is not None:
            return True
        self.needed = [each for each in self.needed if each._cache is None]
        self.fail_on = [each for each in self.fail_on if each._cache is None]
        return not self.needed

    def timed_out(self) -> TimeoutError:
        error = TimeoutError("The operation timed out.")
        error.__cause__ = self.outage
        return error


async def wait_for_results(
    needed: Sequence[Any], fail_on: Sequence[Any], timeout: float | None, interval: float
) -> None:
    """Wait until the ``needed`` results are cached. Raises the error of the first task in
    ``fail_on`` that fails, and `TimeoutError`. Outages of the backend are waited out."""
    wait = _Wait(needed, fail_on, timeout, interval)
    if not wait.has_ended():
        watcher, timer = _watcher_of(wait.needed[0].app), None
        if timeout is not None:
            timer = wait.future.get_loop().call_later(
                timeout + LAST_READ_TIMEOUT, lambda: watcher.answer([(wait, wait.timed_out())])
            )
        try:
            await watcher.wait(wait)
        finally:
            if timer is not None:
                timer.cancel()
    if (failed := _first_failed(fail_on)) is not None:
        failed.maybe_throw()


def _first_failed(results: Sequence[Any]) -> Any:
    failed = (r for r in results if r._cache and r._cache["status"] in states.PROPAGATE_STATES)
    return next(failed, None)


class _Watcher(WaiterThread[_Wait]):
    """Serves the coroutines of one thread. Its own thread ends when it has been idle a while."""

    thread_name = "celery-results"

    def __init__(self) -> None:
        super().__init__()
        self._owner = _state.thread_id()
        self._is_in_outage = False

    def _wake(self) -> None:
        self._lock.notify()

    def _run(self) -> None:
        _state.act_for(self._owner)
        while waits := self._due():
            began = time.monotonic()
            errors = self._read(waits)
            self._end_or_reschedule(waits, errors)
            del waits
            rest = min(THROTTLE_FACTOR * (time.monotonic() - began), OUTAGE_PAUSE)
            time.sleep(rest)
            if errors:  # Django keeps a broken connection for the life of its thread.
                self._start()
                return

    def _due(self) -> list[_Wait]:
        """Sleep until a read is due. Returns nothing if the thread is to end."""
        with self._lock:
            while self._waiters or self._lock.wait(IDLE_TIMEOUT) or self._waiters:
                now = time.monotonic()
                pause = min((wait.due_at for wait in self._waiters), default=now) - now
                if pause > 0:
                    self._lock.wait(pause)
                elif self._waiters:  # Read a little early what would be due soon, to form batches.
                    return [w for w in self._waiters if w.due_at <= now + _pause(w, now) / 2]
            self._is_running = False
        return []

    def _read(self, waits: list[_Wait]) -> dict[Any, Exception]:
        """Cache the records of finished tasks. Returns the errors by task id."""
        batches: dict[tuple[int, bool], dict[int, Any]] = defaultdict(dict)
        for wait in waits:
            in_engine = wait.engine_lookups.take_turn() or time.monotonic() >= wait.deadline
            for each in (*wait.needed, *wait.fail_on):
                batches[id(each.backend), in_engine][id(each)] = each
        errors: dict[Any, Exception] = {}
        for (_, in_engine), batch in batches.items():
            results = list(batch.values())
            for start in range(0, len(results), PAGE):
                errors |= _read_page(results[start : start + PAGE], in_engine=in_engine)
        outage = next((each for each in errors.values() if type(each) is OperationalError), None)
        if outage is not None and not self._is_in_outage:
            logger.warning("Cannot read results, retrying: %s", outage)
        self._is_in_outage = outage is not None
        return errors

    def _end_or_reschedule(self, waits: list[_Wait], errors: dict[Any, Exception]) -> None:
        now = time.monotonic()
        answers: list[tuple[_Wait, Exception | None]] = []
        for wait in waits:
            ids = (each.id for each in (*wait.needed, *wait.fail_on)) if errors else ()
            error = next((errors[each] for each in ids if each in errors), None)
            wait.outage = error if type(error) is OperationalError else None
            if wait.has_ended():
                error = None
            elif error is None or wait.outage is not None:
                if now < wait.deadline:
                    pause = _pause(wait, now) if error is None else OUTAGE_PAUSE
                    wait.due_at = min(now + pause, wait.deadline)
                    continue
                error = wait.timed_out()
            answers.append((wait, error))
        self.answer(answers)


def _pause(wait: _Wait, now: float) -> float:
    return max(FIRST_PAUSE, min(PAUSE_SHARE * (now - wait.started_at), wait.interval))


def _read_page(results: list[Any], *, in_engine: bool) -> dict[Any, Exception]:
    """Read results of one backend. An outage is returned as an `OperationalError`."""
    backend = results[0].backend
    try:
        ids = list({each.id for each in results})
        if hasattr(backend, "read_finished"):
            found = backend.read_finished(ids, in_engine=in_engine)
        else:
            found = {each: backend.get_task_meta(each) for each in ids}
        for each in results:
            if each.id in found and each._cache is None:
                each._maybe_set_cache(dict(found[each.id]))
    except Exception as error:
        if is_outage(backend, error):
            outage = OperationalError(repr(error))
            outage.__cause__ = error
            return dict.fromkeys((each.id for each in results), outage)
        if len(results) == 1:
            return {results[0].id: error}
        errors: dict[Any, Exception] = {}
        for each in results:  # One unreadable record must not fail the other waits.
            errors |= _read_page([each], in_engine=in_engine)
        return errors
    return {}


_watchers: WeakValueDictionary[tuple[int, int, int], _Watcher] = WeakValueDictionary()
"""By process, calling thread and app. A watcher's thread keeps it alive."""


def _watcher_of(app: Any) -> _Watcher:
    key = os.getpid(), _state.thread_id(), id(app)
    return _watchers.get(key) or _watchers.setdefault(key, _Watcher())

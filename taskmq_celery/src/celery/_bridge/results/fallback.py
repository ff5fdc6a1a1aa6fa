"""Consult the engine's records for a caller that has a result backend.

The engine has the outcomes that no worker could write to the backend. They are optional: a lookup
never raises for an outage and waits only briefly, so reading a result does not need the broker.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from kombu.exceptions import OperationalError

from celery import states
from celery._bridge.engine import engine_for
from taskmq import ConfigError, JobState
from taskmq.base.deadlines import within
from taskmq.errors import TransportError
from taskmq.states import TERMINAL
from taskmq_celery.wire.mode import broker_of

if TYPE_CHECKING:
    from celery._bridge.engine_app import CeleryEngine
    from celery.app.base import Celery

__all__ = ["Schedule", "ask", "ended_among", "forget", "is_known", "lookup_interval", "preferred"]

logger = logging.getLogger("taskmq_celery.results.fallback")

T = TypeVar("T")

TIMEOUT = 0.5
"""Seconds for connecting, and again for each call."""
BACKOFF_FACTOR = 10
"""After a failed lookup, lookups pause for this many times its duration."""
MIN_INTERVAL, MAX_INTERVAL = 1.0, 15.0
SETTLE_TIMEOUT = 2.0
PAGE = 500


class Schedule:
    """Schedules a waiting caller's lookups: after a second at first, then less often."""

    def __init__(self) -> None:
        self._started_at = time.monotonic()
        self._due_at = self._started_at + MIN_INTERVAL

    def take_turn(self) -> bool:
        now = time.monotonic()
        if now < self._due_at:
            return False
        self._due_at = now + min(max(MIN_INTERVAL, (now - self._started_at) / 2), MAX_INTERVAL)
        return True


def lookup_interval(app: Celery) -> float:
    """The minimum seconds between two lookups of a task. On Redis, Celery makes none."""
    try:
        return MIN_INTERVAL if broker_of(app.conf).polls_rarely else 0.0
    except ConfigError:
        return 0.0


def ask(app: Celery, call: Callable[[CeleryEngine], T]) -> T | None:
    """The result of ``call`` on the app's engine; ``None`` if there is no engine or it is too
    slow."""
    started_at = time.monotonic()
    state = vars(app.conf)
    if started_at < state.get("_no_lookup_until", 0.0) or not (app._engine or app.conf.broker_url):
        return None
    app._taskmq_engine_builder()  # importing the engine must not count towards the timeout
    try:
        with within(TIMEOUT):
            engine = engine_for(app)
        with within(TIMEOUT):
            return call(engine)
    except ConfigError as error:
        logger.debug("Cannot open the engine to look up results: %r", error)
    except (OperationalError, TransportError) as error:
        logger.debug("Cannot look up results in the engine: %r", error)
        spent = min(time.monotonic() - started_at, 2 * TIMEOUT)
        state["_no_lookup_until"] = time.monotonic() + BACKOFF_FACTOR * spent
    return None


def ended_among(app: Celery, task_ids: Sequence[Any]) -> dict[str, dict[str, Any]]:
    """The results of the tasks that the engine knows to have ended."""
    ids = [each for each in task_ids if isinstance(each, str)]
    found: dict[str, dict[str, Any]] = {}
    for start in range(0, len(ids), PAGE):
        found |= ask(app, partial(_ended, app, ids[start : start + PAGE])) or {}
    return found


def _ended(app: Celery, ids: list[str], engine: CeleryEngine) -> dict[str, dict[str, Any]]:
    from .meta import ended_metas

    return ended_metas(app, ids, engine._runtime.job_store.get(ids))


def preferred(backend: Any, record: dict[str, Any], ended: dict[str, Any]) -> dict[str, Any]:
    """The backend's ``record`` if it is final, otherwise the engine's. Where a write may replace a
    success, a custom state counts too, because the program may have stored it afterwards."""
    status = record["status"]
    if status in states.READY_STATES:
        return record
    is_custom = status not in states.ALL_STATES and ended["status"] == states.SUCCESS
    return record if is_custom and getattr(backend, "_replaces_successes", False) is True else ended


def is_known(app: Celery, task_id: Any) -> bool:
    """Whether the engine has a record of a task."""
    return isinstance(task_id, str) and bool(_states(app, [task_id]))


def forget(app: Celery, task_ids: Sequence[Any], is_ready: Callable[[str], bool]) -> None:
    """Delete the engine's copies of results.

    A worker writes the backend before it settles the job. So if the backend ``is_ready`` while the
    job is running, the copy is about to be stored, and this waits for it.
    """
    found = _states(app, [each for each in task_ids if isinstance(each, str)])
    settling = [job for job, state in found.items() if state is JobState.RUNNING and is_ready(job)]
    deadline, pause = time.monotonic() + SETTLE_TIMEOUT, 0.001
    while settling and time.monotonic() < deadline:
        time.sleep(pause)
        latest, pause = _states(app, settling), min(2 * pause, 0.1)
        found |= latest
        settling = [job for job, state in latest.items() if state is JobState.RUNNING]
    if failed := [job for job, state in found.items() if state is JobState.FAILED]:
        ask(app, lambda engine: engine.transport.bury(failed))
    if ended := [job for job, state in found.items() if state in TERMINAL - {JobState.FAILED}]:
        ask(app, lambda engine: engine.transport.forget(ended))


def _states(app: Celery, job_ids: list[str]) -> dict[str, JobState]:
    from taskmq.transport.job_states import states_of  # a caller may never need the engine

    records = ask(app, lambda engine: states_of(engine.transport, job_ids)) if job_ids else None
    return {record.id: record.state for record in records or () if record is not None}

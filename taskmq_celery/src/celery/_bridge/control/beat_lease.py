"""The named lease that elects one beat of an app, for ``taskmq_beat_leader``."""

from __future__ import annotations

import itertools
import logging
import threading
import time
from functools import cached_property
from typing import TYPE_CHECKING

from celery._bridge.app.configured import properly_configured
from celery._bridge.engine import engine_for
from taskmq import ConfigError, Transport
from taskmq.base.clock import SystemClock
from taskmq.errors import TransportError
from taskmq.frontend.schedules import leader
from taskmq_celery.configuration.switches import is_on
from taskmq_celery.wire.mode import broker_of, named_store

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["BeatLease", "wants_leader"]

logger = logging.getLogger("celery.beat")

MAX_TICK_DURATION = 120.0
"""Seconds after which a beat that hangs in a tick stops renewing the lease."""
STOP_TIMEOUT = 5.0
NO_STORE = (
    "taskmq_beat_leader needs a store for its lease, and this broker has none: add "
    "broker_transport_options={'state': 'postgresql://…'} (or a redis:// URL)"
)


def wants_leader(app: Celery) -> bool:
    """Whether ``taskmq_beat_leader`` is on. Raises `ImproperlyConfigured` if it cannot work."""
    wanted = app.conf.get("taskmq_beat_leader")
    with properly_configured():
        if wanted not in (None, True, False):
            raise ConfigError(f"taskmq_beat_leader must be True or False, got {wanted!r}")
        if wanted and not broker_of(app.conf).can_hold_store and named_store(app.conf) is None:
            raise ConfigError(NO_STORE)
        if wanted and not is_on(app.conf, "taskmq_share_beat_runs"):
            raise ConfigError(
                "taskmq_beat_leader lets only one beat send, and taskmq_share_beat_runs=False lets "
                "each beat send: remove one of the two settings"
            )
    return bool(wanted)


class _AppLeases:
    """Implements `taskmq.transport.NamedLeases` on the store that the app has now."""

    def __init__(self, app: Celery) -> None:
        self._app = app

    def acquire(self, name: str, owner: str, ttl: float) -> bool:
        return self._store().acquire(name, owner, ttl)

    def surrender(self, name: str, owner: str) -> bool:
        return self._store().surrender(name, owner)

    def _store(self) -> Transport:
        store = engine_for(self._app).transport  # also finds out whether Redis runs Lua
        lacks_lua = broker_of(self._app.conf).needs_store_without_lua
        return self._store_without_lua if lacks_lua else store

    @cached_property
    def _store_without_lua(self) -> Transport:
        from taskmq_celery.wire.redis.native_store import open_store  # needs redis-py

        return open_store(self._app)


class BeatLease:
    """Competes for the lease and renews it in a thread, because a schedule can take longer to load
    than the lease lasts.

    A term is one uninterrupted period of leadership. Another beat may have led between two terms.
    """

    def __init__(self, app: Celery) -> None:
        self.name = f"celery-beat:{app.main or ''}:{app.conf.task_default_queue}"
        self.tick_started_at: float | None = None
        """The monotonic time at which the current tick began; ``None`` between ticks."""
        self._leases = _AppLeases(app)
        self._leadership = leader.Leadership(self._leases, SystemClock(), self.name)
        self._terms = itertools.count(1)
        self._term: int | None = None
        self.problem: str | None = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="beat-lease", daemon=True)

    @property
    def term(self) -> int | None:
        """The number of the current term; ``None`` unless this beat certainly leads."""
        return self._term if self._leadership.is_trusted else None

    def start(self) -> None:
        """Try to acquire the lease now, and keep trying in the background."""
        self._hold()
        self._thread.start()

    def stop(self) -> None:
        """Release the lease, so that another beat need not wait for it to expire."""
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join(STOP_TIMEOUT)
        self._leadership.release()

    def confirm(self, term: int) -> bool:
        """Ask the store whether ``term`` still lasts. False if the store does not answer."""
        try:
            is_held = self.term == term and self._leases.acquire(
                self.name, self._leadership.owner, leader.TTL
            )
        except TransportError:
            is_held = False
        if not is_held and self._term == term:
            self._term = None
        return is_held and self.term == term

    def _run(self) -> None:
        while not self._stopping.wait(leader.RENEW / 3):
            started_at = self.tick_started_at
            if started_at is None or time.monotonic() - started_at < MAX_TICK_DURATION:
                self._hold()
            else:
                self._report("the scheduler hangs, so another beat may take over")

    def _hold(self) -> None:
        if not self._leadership.is_trusted:
            self._term = None
        try:
            is_held = self._leadership.hold()
        except Exception as error:  # if this thread ended, the beat would never lead again
            self._report("cannot reach the leader lease, and sends nothing without it", error)
            return
        if self.problem is not None:
            self.problem = None
            logger.info("beat: the leader lease is reachable again")
        if is_held and self._term is None:
            self._term = next(self._terms)

    def _report(self, problem: str, error: Exception | None = None) -> None:
        if problem != self.problem:
            self.problem = problem
            logger.warning("beat: %s%s", problem, "" if error is None else f": {error}")

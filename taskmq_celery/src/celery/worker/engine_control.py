"""Inspect and adjust the engine of a running worker."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from celery._bridge.control.inspection import Inspection
from celery._bridge.execution import worker_hook
from celery._bridge.worker import EngineWorker
from celery.utils.log import get_logger
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq_celery.configuration.worker_rates import worker_rate
from taskmq_celery.wire.mode import broker_of
from taskmq_celery.wire.queue_names import NO_QUEUE

from .startup_options import StartupOptions
from .strategy import active_request, request_of

__all__ = ("EngineControl",)

logger = get_logger("celery.worker")

BACKLOG_MAX_AGE = 0.5
"""Seconds to cache the count of waiting jobs."""


class EngineControl(StartupOptions):
    """The part of `celery.worker.worker.WorkController` that steps, remote commands and the
    autoscaler use while the worker runs."""

    pool: Any = None
    on_queues_changed: Callable[[Collection[str], Collection[str]], None] | None = None
    """Gets the names of the consumed queues before and after each change."""
    _engine: EngineWorker | None = None
    _engine_hook: worker_hook.ControllerHook
    _stopping = False
    _backlog, _backlog_expires_at = 0, 0.0

    def waiting(self) -> int:
        """The number of tasks that need a slot. Cached, because the autoscaler asks for every
        received task."""
        if self._engine is None or self._stopping:
            return 0
        now = time.monotonic()
        if now >= self._backlog_expires_at:
            self._backlog_expires_at = now + BACKLOG_MAX_AGE
            try:
                self._backlog = self.inspection.waiting()
            except Exception as error:  # any store error: the next call tries again
                logger.debug("Cannot count the waiting tasks: %s", error)
                self._backlog = 0
        return self._backlog

    def consume(self, queues: Mapping[str, Any]) -> None:
        """Consume from exactly these kombu queues, given by name."""
        before, self.consumed = self.consumed, dict(queues)
        if self.on_queues_changed is not None:
            self.on_queues_changed(before, queues)
        if self._engine is not None:
            # Without any queue, the engine would not ask for the messages that are still held.
            is_idle = not queues and broker_of(self.app.conf).has_celery_queues
            self._engine.consume([NO_QUEUE] if is_idle else list(queues))

    def announce(self, deliveries: Sequence[Any]) -> None:
        """Log and signal as received the tasks that the broker has sent and that wait here."""
        if self._engine is not None:
            self._engine_hook.announce(deliveries)

    def limit_rates(self) -> None:
        """Apply every task's current ``rate_limit``. Raises `taskmq.ConfigError`."""
        if self._engine is not None:
            for name in list(self.app._tasks):
                self._engine.limit(name, worker_rate(self.app, name))

    def limit_times(self) -> None:
        """Apply every task's current time limits to calls without limits, such as those from
        ``send_task``."""
        if self._engine is None:
            return
        hard = soft = None
        # Celery's pool starts the timer of a hard limit only when the soft one has passed.
        waits_for_soft = follows_5_6(self.app.conf, Choice.GLOBAL_TIME_LIMITS)
        if self.interrupts_tasks:
            hard, soft = self.time_limit, self.soft_time_limit
        for name, task in list(self.app._tasks.items()):
            limit, soft_limit = task.time_limit or hard, task.soft_time_limit or soft
            if waits_for_soft and limit and soft_limit and soft_limit > limit:
                limit = soft_limit
            self._engine.limit_time(name, limit, soft_limit)

    def resize(self, slots: int) -> None:
        """Add ``slots`` slots, or remove them if negative. Raises ``ValueError`` with the reason if
        it cannot.

        An autoscaler may remove the last one. Then the child exits, but the engine keeps the slot,
        so that the next task is received and starts a child.
        """
        wanted = (0 if self.is_pool_suspended() else self.concurrency) + slots
        kept = 1 if wanted == 0 and self.autoscaler else wanted
        self.inspection.grow(kept - self.concurrency)
        self.concurrency = self.pool.limit = kept
        if wanted == 0:
            self.inspection.suspend()

    def is_pool_suspended(self) -> bool:
        """Whether the pool was scaled to zero, and has had no task since."""
        return self.autoscaler is not None and self.runs and self.inspection.is_suspended

    def _active_requests(self) -> list[Any]:
        return [
            active_request(self.app, self.hostname, active) for active in self.inspection.active()
        ]

    def _reserved_requests(self) -> list[Any]:
        app, jobs = self.app, self.inspection.reserved()
        waiting = [request_of(app, self.hostname, job, app.tasks.get(job.name)) for job in jobs]
        return [*self._active_requests(), *waiting]

    @property
    def runs(self) -> bool:
        """Whether the engine exists, so that `inspection` is available."""
        return self._engine is not None

    @property
    def inspection(self) -> Inspection:
        """The engine's inspection interface. Raises ``RuntimeError`` before the worker starts."""
        if self._engine is None:
            raise RuntimeError(f"{self.hostname} does not run")
        return self._engine.inspection

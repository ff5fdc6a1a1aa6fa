"""Forward the engine worker's notifications to Celery's signals, state and logs."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from threading import Lock, Thread
from typing import TYPE_CHECKING

from celery import signals
from celery._bridge.execution.custom_strategies import TakenJob
from celery.app.trace import trace_task_ret
from celery.utils.shutdown_requests import shutdown_on_exit
from taskmq_celery.execution.received_job import ReceivedJob

from . import state, strategy
from .task_reporting import announce_dropped, receive_report, report_soft_limit

if TYPE_CHECKING:
    from .worker import WorkController

__all__ = ("Observer",)


class Observer:
    """Implements `celery._bridge.worker.WorkerObserver` for one worker."""

    def __init__(self, controller: WorkController) -> None:
        self._controller = controller
        self._counting = Lock()

    def on_ready(self) -> None:
        with shutdown_on_exit():
            self._controller.begin()

    @property
    def wants_received(self) -> bool:
        controller = self._controller
        has_callbacks = controller.consumer is not None and bool(
            controller.consumer.on_task_message
        )
        has_callbacks = has_callbacks or self._signals_eventlet()
        return has_callbacks or strategy.has_receivers() or controller.events.sends_task_events

    def before_fork(self) -> None:
        signals.worker_before_create_process.send(sender=self._controller.pool)

    def on_child_message(self, job: ReceivedJob, message: bytes) -> None:
        with shutdown_on_exit():
            receive_report(self._controller.app, job, self._controller.hostname, message)

    def on_soft_timeout(self, job: ReceivedJob, seconds: float) -> None:
        if (task := self._controller.app._tasks.get(job.name)) is not None:
            report_soft_limit(task, job, self._controller.hostname, seconds)

    def on_child_start(self, index: int, send_to_worker: Callable[[bytes], None] | None) -> None:
        self._controller.children.on_child_start(index, send_to_worker)

    def on_child_stop(self) -> None:
        self._controller.children.on_child_stop()

    def on_dropped(self, task_id: str, task: str, reason: str) -> None:
        announce_dropped(self._controller.app, self._controller.hostname, task_id, task, reason)

    def on_received(self, jobs: Sequence[ReceivedJob]) -> None:
        custom = self._controller.strategies.names
        if custom:
            jobs = [job for job in jobs if job.name not in custom]
        with shutdown_on_exit():
            strategy.announce(self._controller.consumer, jobs)
        if self._signals_eventlet():
            for job in jobs:
                call = {"target": trace_task_ret, "args": (job.name, job.id), "kwargs": {}}
                signals.eventlet_pool_apply.send(sender=self._controller.pool, **call)

    def _signals_eventlet(self) -> bool:
        has_receivers = bool(signals.eventlet_pool_apply.receivers)
        return has_receivers and self._controller.pool_cls.engine_pool == "eventlet"

    @property
    def takes(self) -> Collection[str]:
        return self._controller.strategies.names

    def on_taken(self, jobs: Sequence[TakenJob]) -> None:
        self._controller.strategies.handle(jobs)

    def on_leaving(self, taken: int) -> None:
        if taken:
            Thread(target=self._controller.end_strategies, name="strategies", daemon=True).start()

    def on_job_start(self, task: str) -> None:
        with self._counting:
            state.total_count[task] += 1
            state.all_total_count[0] += 1

    def on_succeeded(self, task_ids: Sequence[str]) -> None:
        for each in task_ids:
            state.successful_requests.add(each)

    @property
    def refuses_some(self) -> bool:
        return strategy.remembers_revoked()

    def refuses(self, job: ReceivedJob) -> bool:
        return strategy.is_revoked(self._controller.consumer, job)

    def on_stopped(self) -> None:
        """Do nothing: `WorkController.start` continues when the engine returns."""

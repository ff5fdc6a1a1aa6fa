"""Turn the engine worker's notifications into Celery's signals, events, state and logs."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from threading import Lock
from typing import TYPE_CHECKING

import msgspec

from celery import signals
from celery._bridge.results.records import records_of
from celery._bridge.supervision import SupervisedThread
from celery._bridge.worker import ChildHook, EngineWorker, WorkerPlan
from celery.app.trace import trace_task_ret
from celery.utils.shutdown_requests import shutdown_on_exit
from celery.worker import state, strategy
from celery.worker.eventloop import PATIENCE, call_on
from celery.worker.task_reporting import announce_dropped, receive_report, report_soft_limit
from taskmq import App
from taskmq.errors import MessageError
from taskmq.frontend.workers import Worker
from taskmq.hooks import MOST_HELD
from taskmq.jobs.envelope import load
from taskmq.records import Dropped
from taskmq.transport import Ack, DeadLetter, Delivery, Nack, Release, Settlement
from taskmq_celery.execution.own_tasks import OWN_TASKS
from taskmq_celery.execution.received_job import ANNOUNCED_HEADER, ReceivedJob
from taskmq_celery.message import ID, MESSAGE, RETRIES, REVOKED_HEADER

from .dropped_tasks import job_of, report_dropped, report_skipped

if TYPE_CHECKING:
    from celery.worker.worker import WorkController

__all__ = ["ControllerHook"]

logger = logging.getLogger("celery.worker")

REVOKED_MARK = REVOKED_HEADER.encode()
MAX_REMEMBERED = 4 * MOST_HELD
"""Jobs that another worker takes are never seen here again, so the oldest are forgotten."""


class ControllerHook(ChildHook):
    """Connects a `WorkController` with a new `EngineWorker`, and raises what that raises."""

    def __init__(self, controller: WorkController, plan: WorkerPlan) -> None:
        super().__init__(controller.app, controller.children)
        self.most_taken = plan.most_taken
        self.engine_worker = EngineWorker(controller.app, plan, self)
        self._controller, self._hostname = controller, plan.hostname
        self._announcements = Announcements()
        self._counting = Lock()

    def before_fork(self, app: App) -> None:
        signals.worker_before_create_process.send(sender=self._controller.pool)

    def on_leaving(self, worker: Worker) -> None:
        if len(self.engine_worker.taken):
            SupervisedThread(self._controller.end_strategies, "strategies").start()

    # -- arriving tasks ----------------------------------------------------------------------

    def on_deliveries(self, worker: Worker, deliveries: Sequence[Delivery]) -> list[Delivery]:
        is_observed = self._is_arrival_observed()
        may_be_revoked = (
            bool(state.revoked_stamps)
            or len(state.revoked) > 0
            or any(REVOKED_MARK in each.envelope for each in deliveries)
        )
        jobs = self._decoded(deliveries) if is_observed or may_be_revoked else []
        if is_observed:
            report = partial(self._report_received, self._announcements.add(jobs))
            if self._calls_application():  # also with no new job: `announce` may have posted it
                self._on_hub(report)
            else:
                report()
        if not may_be_revoked:
            return []
        return [job.delivery for job in jobs if strategy.is_revoked(self._controller.consumer, job)]

    def announce(self, deliveries: Sequence[Delivery]) -> None:
        """Report jobs as received while they wait in a broker's consumer. That thread keeps their
        messages, so it does not wait for the hub."""
        try:
            if self._calls_application():
                self._controller.hub.call_soon(self._report_received, self._decoded(deliveries))
            elif self._is_arrival_observed():
                self._report_received(self._decoded(deliveries))
        except Exception:  # an application's handler must not end the consumer
            logger.exception("Cannot report %d tasks as received", len(deliveries))

    def take(self, worker: Worker, deliveries: Sequence[Delivery]) -> list[Delivery]:
        strategies = self._controller.strategies
        if not strategies.handlers:
            return []
        found = [job for job in self._decoded(deliveries) if job.name in strategies.handlers]
        if found:
            self._on_hub(partial(strategies.handle, self.engine_worker.taken.take(found)))
        return [job.delivery for job in found]

    def _on_hub(self, function: Callable[[], object]) -> None:
        call_on(self._controller.hub, function, PATIENCE)

    def _has_arrival_callbacks(self) -> bool:
        consumer = self._controller.consumer
        return bool(
            signals.task_received.receivers
            or signals.task_unknown.receivers
            or (consumer is not None and consumer.on_task_message)
        )

    def _calls_application(self) -> bool:
        """Whether arrivals must be reported on the hub. Logs and events need no thread switch."""
        return self._controller.hub is not None and self._has_arrival_callbacks()

    def _is_arrival_observed(self) -> bool:
        return bool(
            self._has_arrival_callbacks()
            or self._signals_eventlet()
            or strategy.logger.isEnabledFor(logging.INFO)
            or self._controller.events.sends_task_events
        )

    def _signals_eventlet(self) -> bool:
        has_receivers = bool(signals.eventlet_pool_apply.receivers)
        return has_receivers and self._controller.pool_cls.engine_pool == "eventlet"

    def _report_received(self, jobs: Sequence[ReceivedJob]) -> None:
        if custom := self._controller.strategies.handlers:
            jobs = [job for job in jobs if job.name not in custom]
        with shutdown_on_exit():
            strategy.announce(self._controller.consumer, jobs)
        if self._signals_eventlet():
            for job in jobs:
                call = {"target": trace_task_ret, "args": (job.name, job.id), "kwargs": {}}
                signals.eventlet_pool_apply.send(sender=self._controller.pool, **call)

    def _decoded(self, deliveries: Sequence[Delivery]) -> list[ReceivedJob]:
        """Without unreadable jobs and the helper jobs of canvases."""
        engine, jobs = self.engine_worker.engine, []
        for delivery in deliveries:
            try:
                envelope = load(delivery.envelope)
            except MessageError as error:  # the executor dead-letters it
                logger.warning("Cannot read job %s: %s", delivery.job_id, error)
                continue
            if envelope.task not in OWN_TASKS:
                jobs.append(ReceivedJob(engine, delivery, envelope, self._hostname))
        return jobs

    # -- running and finished tasks ----------------------------------------------------------

    def on_job_start(self, task: str) -> None:
        if task not in OWN_TASKS:
            with self._counting:
                state.total_count[task] += 1
                state.all_total_count[0] += 1

    def on_child_message(self, delivery: Delivery, message: bytes) -> None:
        for job in self._decoded([delivery]):
            with shutdown_on_exit():
                receive_report(self._celery_app, job, self._controller.hostname, message)

    def on_soft_timeout(self, delivery: Delivery, seconds: float) -> None:
        for job in self._decoded([delivery]):
            if (task := self._celery_app._tasks.get(job.name)) is not None:
                report_soft_limit(task, job, self._controller.hostname, seconds)

    def on_settled(self, worker: Worker, settlements: Sequence[Settlement]) -> None:
        self._announcements.forget(settlements)
        failed_steps = []
        for each in settlements:
            if type(each) is Ack:
                state.successful_requests.add(task_id_in(each.delivery))
            elif type(each) in (DeadLetter, Nack) and b'"workflow"' in each.delivery.envelope:
                failed_steps.append(each.delivery.job_id)
        if failed_steps:
            self._on_hub(partial(report_skipped, self._celery_app, failed_steps))

    def on_dropped(self, worker: Worker, dropped: Sequence[Dropped]) -> None:
        self._on_hub(partial(self._report_dropped, dropped))

    def _report_dropped(self, dropped: Sequence[Dropped]) -> None:
        app = self._celery_app
        records = records_of(app, [each.job_id for each in dropped])
        report_dropped(app, records)
        for each, record in zip(dropped, records, strict=True):
            job = job_of(app, record)
            announce_dropped(
                app, self._controller.hostname, each.job_id, each.task, each.reason, job
            )
        if lost := [each.job_id for each in dropped if each.reason == "worker_lost"]:
            report_skipped(app, lost)


class Announcements:
    """Lets a worker announce each task as received once, as Celery does, although it may release a
    prefetched task and take it again."""

    def __init__(self) -> None:
        self._held: dict[str, int] = {}
        self._released: dict[int, bool] = {}

    def add(self, jobs: Sequence[ReceivedJob]) -> list[ReceivedJob]:
        """Remember the jobs, and return those that have yet to be announced."""
        held, released, new = self._held, self._released, []
        for job in jobs:
            delivery, headers = job.delivery, job.headers
            job_id = delivery.job_id
            # A released message can return under another job id: a retry gets a new one each time
            # that it is taken while the attempt before it is running.
            identity = headers.get(MESSAGE, job_id)
            # A retry, or a redelivery after a lost lease, changes one of these.
            attempt = hash((identity, delivery.attempt, delivery.reclaims, headers.get(RETRIES)))
            is_known = released.pop(attempt, False) or held.get(job_id) == attempt
            if not (is_known or headers.get(ANNOUNCED_HEADER)):
                new.append(job)
            held[job_id] = attempt
        while len(held) > MAX_REMEMBERED:
            del held[next(iter(held))]
        while len(released) > MAX_REMEMBERED:
            del released[next(iter(released))]
        return new

    def forget(self, settlements: Sequence[Settlement]) -> None:
        """Forget the settled jobs, so that a retry or a requeued task is announced again."""
        if self._held:
            for settlement in settlements:
                attempt = self._held.pop(settlement.delivery.job_id, None)
                if attempt is not None and type(settlement) is Release:
                    self._released[attempt] = True


class _Headers(msgspec.Struct):
    task_id: object = msgspec.field(name=ID, default=None)


class _Envelope(msgspec.Struct):
    headers: _Headers = msgspec.field(default_factory=_Headers)


_decode = msgspec.json.Decoder(_Envelope).decode


def task_id_in(delivery: Delivery) -> str:
    """Like `taskmq_celery.message.task_id_of`, without decoding the rest of a valid envelope."""
    return str(_decode(delivery.envelope).headers.task_id or delivery.job_id)

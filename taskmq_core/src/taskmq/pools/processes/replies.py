"""Turn the reports and exits of child processes into outcomes, events, progress and logs."""

from __future__ import annotations

import logging
import selectors
import threading
import time
from collections.abc import Callable
from functools import partial

from taskmq.client.runtime import Runtime
from taskmq.errors import ConfigError, MessageError, WorkerLost
from taskmq.events import Event
from taskmq.execution.batches import BatchOutcome
from taskmq.execution.executor import Outcome
from taskmq.execution.interruption import is_at_most_once
from taskmq.jobs.deliveries import BatchDelivery, jobs_of
from taskmq.jobs.envelope import load
from taskmq.pools.base import Setting
from taskmq.transport import Ack, Defer, Delivery, Nack, Release

from .child_state import ChildState, RemoteJob
from .control import Command
from .dispatcher import Dispatcher
from .forkserver_client import ChildExited, describe_exit
from .hook_thread import HookThread
from .respawn import RespawnBackoff
from .termination import ABORTED
from .wire import (
    Broken,
    Ended,
    EventBatch,
    Exiting,
    GateUpdate,
    JobMessage,
    KeptOutcome,
    Logged,
    ProgressUpdate,
    Ready,
    Started,
    settlement_of,
)

__all__ = ["CANNOT_START", "ReplyReader"]

logger = logging.getLogger("taskmq.pools")

CANNOT_START = "cannot start"
"""The exit reason of a child that has reported its error."""


class ReplyReader:
    """Collects ``outcomes`` and ``events``, and keeps ``running`` up to date.

    Callers hold the supervisor's lock, which is also the lock of ``changed``.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        crash_backoff: RespawnBackoff,
        selector: selectors.BaseSelector,
        changed: threading.Condition,
        *,
        running: dict[str, RemoteJob],
        setting: Setting,
        wake: Callable[[], None],
    ) -> None:
        self.outcomes: list[Outcome] = []
        self.aborted: list[Delivery] = []
        """The deliveries that were killed at shutdown before they had an outcome."""
        self.kept_at_abort: list[Outcome] = []
        self.events: list[Event] = []
        self.was_ready = False
        """Whether any child has ever become ready."""
        self.broken: ConfigError | None = None
        """The first report of a child that cannot start."""
        self.hooks: HookThread
        self._dispatcher = dispatcher
        self._crash_backoff = crash_backoff
        self._selector = selector
        self._changed = changed
        self._running = running
        self._runtime = setting.runtime
        self._keep_log = setting.keep_log
        self._on_job_start = setting.on_job_start
        self._wake = wake

    def read(self, child: ChildState) -> None:
        """Process all reports that a child has sent."""
        try:
            reports = child.channel.receive()
        except EOFError:
            self._selector.unregister(child.channel.socket)
            child.disconnected = child.retiring = True
            return
        for report in reports:
            if isinstance(report, Started):
                child.current, child.job_started_at = report.seq, report.at
                if self._on_job_start is not None:
                    started = child.outstanding[report.seq]
                    _announce_start(self._runtime, self._on_job_start, started)
            elif isinstance(report, Ended):
                delivery = child.take(report.seq)
                child.current = 0
                child.finished += 1
                self._dispatcher.runtimes.add(report.runtime)
                settlement = settlement_of(report.verdict, delivery)
                is_kept = child.kept is not None and child.take_kept() is not None
                was_signalled = child.last_signal and child.killed_for == report.seq and not is_kept
                outcomes = self.kept_at_abort if child.killed_for == ABORTED else self.outcomes
                if report.jobs and type(delivery) is BatchDelivery:
                    child.has_messages = False
                    outcomes.append(_batch_outcome(delivery, report))
                elif was_signalled and child.cause is not None and type(settlement) is not Ack:
                    self.hooks.settle(delivery, child.cause, report.runtime)
                elif child.has_messages and child.killed_for != ABORTED:
                    child.has_messages = False
                    self.hooks.pass_on(Outcome(settlement, report.runtime))
                else:
                    outcomes.append(Outcome(settlement, report.runtime))
            elif isinstance(report, KeptOutcome):
                child.keep(report)
            elif isinstance(report, EventBatch):
                self.events += report.events
            elif isinstance(report, JobMessage):
                if child.current:
                    child.has_messages = True
                    self.hooks.child_message(child.outstanding[child.current], report.data)
            elif isinstance(report, Logged):
                if self._keep_log is not None and report.seq in child.outstanding:
                    self._keep_log(child.outstanding[report.seq], report.line)
            elif isinstance(report, ProgressUpdate):
                self._runtime.save_progress(report.report)
            elif isinstance(report, GateUpdate):
                self._runtime.report_to_gate(report.report)
            else:
                self._handle_status(child, report)
        self.update_running(child)

    def settle_lost(self, child: ChildState, number: int, exited: ChildExited) -> None:
        """Settle a delivery that the child had started when it exited."""
        elapsed = time.monotonic() - child.job_started_at if number == child.current else 0.0
        delivery = child.take(number)
        lost = WorkerLost(f"child {child.pid} {describe_exit(exited.status)}")
        if number == child.current and (kept := child.take_kept()) is not None:
            cause, settlement = child.cause or lost, settlement_of(kept.verdict, delivery)
            logger.warning(
                "job %s keeps the outcome that it had before: %s", delivery.job_id, cause
            )
            if child.killed_for == ABORTED:
                self.kept_at_abort.append(Outcome(settlement, elapsed))
                return
            if kept.message:
                self.hooks.child_message(delivery, kept.message)
            self.hooks.settle(delivery, cause, elapsed, settlement)
        elif child.killed_for == ABORTED:
            self.aborted.append(delivery)
        elif child.killed_for is None:
            self.hooks.settle(delivery, lost, elapsed)
        elif child.cause is not None and child.killed_for == number:
            logger.warning("job %s was killed: %s", delivery.job_id, child.cause)
            self.hooks.settle(delivery, child.cause, elapsed)
        elif is_at_most_once(delivery.envelope):
            self.outcomes.append(Outcome(Nack(delivery, detail="its process was ended"), elapsed))
        else:  # the job is not at fault, so it runs again immediately
            self.outcomes.append(Outcome(Defer(delivery, 0.0)))

    def _handle_status(self, child: ChildState, report: Ready | Broken | Exiting) -> None:
        if isinstance(report, Broken):
            child.exit_reason = CANNOT_START
            self.broken = self.broken or ConfigError(f"cannot start child processes: {report.text}")
        elif isinstance(report, Ready):
            child.ready = self.was_ready = True
            child.ready_by = None
            self._changed.notify_all()
        else:
            child.exit_reason, child.retiring = report.reason, True
            self._dispatcher.recall(child)

    def update_running(self, child: ChildState) -> None:
        """Update the table of running jobs from the child's state."""
        delivery = child.outstanding.get(child.current)
        number = 0 if delivery is None else child.current
        if number != child.running_seq:
            for job in child.running:
                self._running.pop(job.delivery.job_id, None)
            child.running, child.running_seq = [], number
            if delivery is not None:
                self._record_start(child, delivery)
        if child.finished:
            self._crash_backoff.reset()

    def _record_start(self, child: ChildState, delivery: Delivery) -> None:
        started_at = self._runtime.clock.now() - (time.monotonic() - child.job_started_at)
        for index, each in enumerate(jobs_of([delivery])):
            # No reference back to the job: a cycle would keep its arguments until a collection.
            on_cancel = partial(self._cancel, child, child.current, index)
            job = self._running[each.job_id] = RemoteJob(each, started_at, on_cancel, child.pid)
            child.running.append(job)

    def _cancel(self, child: ChildState, number: int, index: int, job: RemoteJob) -> None:
        child.channel.send_command(Command.CANCEL, number, 2 * index + job.is_reclaimed)
        self._wake()


def _batch_outcome(batch: BatchDelivery, report: Ended) -> BatchOutcome:
    jobs = [
        Outcome(settlement_of(verdict, job), elapsed)
        for job, (verdict, elapsed) in zip(batch.jobs, report.jobs, strict=True)
    ]
    return BatchOutcome(Release(batch), report.runtime, None, jobs)


def _announce_start(
    runtime: Runtime, on_job_start: Callable[[str], None], delivery: Delivery
) -> None:
    """A child reports a start before it finds that the job is malformed, unknown or expired."""
    for job in jobs_of([delivery]):
        try:
            envelope = load(job.envelope)
        except MessageError:
            continue
        is_expired = envelope.expires_at is not None and envelope.expires_at <= runtime.clock.now()
        if not is_expired and runtime.tasks.find(envelope.task) is not None:
            on_job_start(envelope.task)

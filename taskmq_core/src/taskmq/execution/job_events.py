"""Build the events of a job's run, for an app that has event sinks."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from taskmq.events import (
    Event,
    JobDeferred,
    JobDelegated,
    JobDropped,
    JobFailed,
    JobRetrying,
    JobSucceeded,
)
from taskmq.jobs.envelope import Envelope
from taskmq.transport import (
    Ack,
    DeadLetter,
    Defer,
    Delegate,
    Delivery,
    RetryLater,
    Revoke,
    Settlement,
)

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime

__all__ = ["JobEvents"]


class JobEvents:
    """Callers of `settled` and `emit` check first that the app's emitter is active."""

    def __init__(self, runtime: Runtime, worker: str) -> None:
        self._runtime, self._worker = runtime, worker
        self._clock, self._emitter = runtime.clock, runtime.emitter

    def settled(
        self,
        settlement: Settlement,
        delivery: Delivery,
        envelope: Envelope,
        elapsed: float,
        *,
        reason: str,
    ) -> None:
        """Emit a settlement's events. ``reason`` is reported if the job was cancelled."""
        attempt = delivery.attempt
        if isinstance(settlement, Ack):
            self.emit(JobSucceeded, delivery, envelope, attempt=attempt, runtime=elapsed)
        elif isinstance(settlement, Delegate):
            self.emit(JobDelegated, delivery, envelope, attempt=attempt, to=settlement.to)
        elif isinstance(settlement, (RetryLater, DeadLetter)):
            self.emit(
                JobFailed,
                delivery,
                envelope,
                attempt=attempt,
                runtime=elapsed,
                error_type=settlement.failure.type,
                error=self._runtime.masked(settlement.failure.message, envelope, delivery, "error"),
                will_retry=isinstance(settlement, RetryLater),
                traceback=self._runtime.masked(
                    settlement.failure.traceback, envelope, delivery, "traceback"
                ),
                expected=settlement.failure.expected,
            )
            if isinstance(settlement, RetryLater):
                visible = self._clock.now() + settlement.delay
                self.emit(JobRetrying, delivery, envelope, attempt=attempt, next_visible_at=visible)
        elif isinstance(settlement, Defer):
            why = "suspended" if settlement.suspends else "deferred"
            self.emit(JobDeferred, delivery, envelope, reason=why, parked=False)
        elif isinstance(settlement, Revoke):
            self.dropped(delivery, reason, envelope)

    def dropped(self, delivery: Delivery, reason: str, envelope: Envelope | None = None) -> None:
        if self._emitter.active:
            dropped = JobDropped(
                at=self._clock.now(),
                job_id=delivery.job_id,
                task=envelope.task if envelope else "",
                queue=delivery.queue,
                reason=reason,
                trace=envelope.trace if envelope else {},
            )
            self._emitter.emit(dropped)

    def emit(
        self, kind: Callable[..., Event], delivery: Delivery, envelope: Envelope, **fields: Any
    ) -> None:
        self._emitter.emit(
            kind(
                at=self._clock.now(),
                job_id=delivery.job_id,
                task=envelope.task,
                queue=delivery.queue,
                trace=envelope.trace,
                worker=self._worker,
                **fields,
            )
        )

"""Hand jobs to a custom ``Task.Strategy`` and record how it settles them."""

from __future__ import annotations

import threading
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from celery._bridge.results import custom_states
from celery.exceptions import Reject
from taskmq import App
from taskmq.codec import Payload
from taskmq.errors import EncodeError
from taskmq.frontend.workers import Worker
from taskmq.jobs.envelope import load
from taskmq.jobs.failures import describe
from taskmq.transport import Ack, DeadLetter, Nack, Release, Settlement
from taskmq_celery.execution.received_job import ReceivedJob

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["TakenJob", "TakenJobs"]

CUSTOM_STATE_KIND = "celery.state"
"""The kind of document that ``backend.mark_as_done`` and similar calls write when results are kept
in the engine's store."""


class TakenJob:
    """A job that a custom strategy holds. The first settlement wins. Thread-safe."""

    def __init__(self, jobs: TakenJobs, received: ReceivedJob) -> None:
        self.received = received
        self._jobs = jobs

    def done(self) -> None:
        """Settle it, with the result that the application has stored for it, if any."""
        if self._jobs.drop(self):
            self._jobs.settle([self._jobs.end_of(self)])

    def refuse(self) -> None:
        """Make it a dead letter without running it."""
        if self._jobs.drop(self):
            reject = Reject("rejected", requeue=False)
            failure = describe(reject)
            self._jobs.settle([DeadLetter(self.received.delivery, "rejected", failure)])

    def give_back(self) -> None:
        """Requeue it for any worker, this one included."""
        if self._jobs.drop(self):
            self._jobs.settle([Release(self.received.delivery)])

    def lose(self, detail: str) -> None:
        """Report a lost run. The job is redelivered, up to its delivery limit."""
        if self._jobs.drop(self):
            self._jobs.settle([Nack(self.received.delivery, detail=detail)])

    def start(self) -> None:
        """Run it in the worker's pool like any other job."""
        if self._jobs.drop(self):
            self._jobs.worker.start([self.received.delivery])


class TakenJobs:
    """One worker's unsettled jobs that custom strategies hold."""

    def __init__(self, celery_app: Celery, engine: App) -> None:
        self.worker: Worker
        self._celery_app = celery_app
        self._engine = engine
        self._held: dict[int, TakenJob] = {}
        self._lock = threading.Lock()

    def __len__(self) -> int:
        return len(self._held)

    def take(self, received: Iterable[ReceivedJob]) -> list[TakenJob]:
        """Start holding these jobs."""
        taken = [TakenJob(self, each) for each in received]
        with self._lock:
            self._held.update((id(each), each) for each in taken)
        return taken

    def drop(self, job: TakenJob) -> bool:
        """Stop holding a job, and return whether it was held."""
        with self._lock:
            return self._held.pop(id(job), None) is not None

    def give_all_back(self) -> None:
        """Release every job that is still unsettled."""
        with self._lock:
            held, self._held = list(self._held.values()), {}
        self.settle([Release(each.received.delivery) for each in held])

    def settle(self, settlements: list[Settlement]) -> None:
        self.worker.settle(settlements)

    def end_of(self, job: TakenJob) -> Settlement:
        """A job succeeds unless the application has stored a failure for it."""
        received = job.received
        try:
            meta = self._stored_meta(received)
        except Exception as error:  # each backend has its own errors
            return Nack(received.delivery, detail=f"its result cannot be read: {error!r}")
        if meta.get("status") == "FAILURE" and isinstance(meta["result"], BaseException):
            envelope = load(received.delivery.envelope)
            failure = self._engine._runtime.front_end.failure_of(meta["result"], envelope)
            return DeadLetter(received.delivery, "error", failure)
        payload: Payload | None = None
        if meta.get("status") == "SUCCESS" and received.keeps_result:
            try:
                payload = self._engine.codecs.encode(meta["result"], received.codec)
            except EncodeError as error:
                return DeadLetter(received.delivery, "unencodable_result", describe(error))
        return Ack(received.delivery, payload)

    def _stored_meta(self, received: ReceivedJob) -> dict[str, Any]:
        backend = self._celery_app.backend
        if getattr(backend, "written_by_worker", True):
            # Callers read that backend themselves. Only the next job needs the engine's copy.
            return dict(backend.get_task_meta(received.id)) if received.feeds else {}
        stored = custom_states.read(self._celery_app, CUSTOM_STATE_KIND, received.id)
        return {} if stored is None else dict(backend.decode_result(stored))

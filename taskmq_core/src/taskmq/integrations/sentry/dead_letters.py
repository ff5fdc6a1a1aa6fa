"""Report the dead letters that no exception of an attempt has made."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from functools import partial

import sentry_sdk

from taskmq.admin.masking.output import MaskedEnvelope
from taskmq.app import App
from taskmq.base.deadlines import within
from taskmq.base.introspection.remote_traceback import rebuild_exception
from taskmq.errors import TaskmqError, WorkerLost
from taskmq.execution.dedup import is_final
from taskmq.jobs.envelope import try_load
from taskmq.records import Dropped, Failure, JobRecord
from taskmq.transport import Ack, DeadLetter, Nack, Settlement, keeps_jobs
from taskmq.worker.store.fetcher import REJECTION, dropped_record, is_outside_attempts

from .job_context import describe_job
from .options import active_integration
from .scrubbing import scrub_client
from .sdk_versions import capture_unhandled, start_root_span

__all__ = ["DeadLetterReporter"]

logger = logging.getLogger("taskmq.worker")

LOST = "worker_lost"
NOT_DEAD = ("expired", "revoked")
READ_TIMEOUT = 2.0
REMEMBERED = 1000


class DeadLetterReporter:
    """See `FrontEnd.report_endings`. It runs in the worker's loop, and never raises."""

    def __init__(self, app: App) -> None:
        self._app = app
        self._reported: deque[tuple[str, float | None]] = deque(maxlen=REMEMBERED)

    def __call__(self, endings: Sequence[Settlement | Dropped]) -> None:
        others = [each for each in endings if type(each) is not Ack]
        if not others or active_integration() is None:
            return
        try:
            for each in others:
                if isinstance(each, DeadLetter) and _is_unreported(each):
                    job = dropped_record(each.delivery, each.reason)
                    self._capture(job, each.delivery.envelope, each.failure)
                elif isinstance(each, Nack):
                    self._on_lost(each)
            dead = [e for e in others if isinstance(e, Dropped) and e.reason not in NOT_DEAD]
            records = self._records([job.job_id for job in dead]) or [None] * len(dead)
            for job, record in zip(dead, records, strict=True):
                if record is None:
                    self._capture(job, b"", None)
                elif (job.job_id, record.finished_at) not in self._reported:
                    self._capture(job, record.envelope, record.failure)
        except Exception:
            logger.exception("cannot report a dead letter to Sentry")

    def _on_lost(self, lost: Nack) -> None:
        """The store decides whether this was the last delivery. A stream does so when it claims the
        entry again, and then also reports it as dropped."""
        delivery, envelope = lost.delivery, try_load(lost.delivery.envelope)
        if envelope is None or not is_final(lost, envelope):
            return
        for record in self._records([delivery.job_id]):
            if record is None or record.dead_reason is None:
                return
            self._reported.append((record.id, record.finished_at))
        failure = Failure(type="", message=lost.detail)
        self._capture(dropped_record(delivery, LOST), delivery.envelope, failure)

    def _records(self, ids: Sequence[str]) -> Sequence[JobRecord | None]:
        """Empty if the store cannot say."""
        if ids and keeps_jobs(self._app.transport):
            with suppress(TaskmqError), within(READ_TIMEOUT):
                return self._app.transport.get(ids)
        return []

    def _capture(self, job: Dropped, data: bytes, failure: Failure | None) -> None:
        failure = failure or Failure(type="taskmq.DeadLetter", message=job.reason)
        details = {"task": job.task, "id": job.job_id, "queue": job.queue, "reason": job.reason}
        trace = envelope.trace if (envelope := try_load(data)) else {}
        with sentry_sdk.isolation_scope() as scope:
            scrub_client()
            scope.clear_breadcrumbs()
            scope.add_event_processor(
                partial(describe_job, details, [MaskedEnvelope(self._app._runtime, data)])
            )
            error: Exception = WorkerLost(failure.message)
            if job.reason != LOST:
                error = rebuild_exception(failure.type, failure.message, failure.traceback)
                scope.fingerprint = ["taskmq", job.reason, job.task]
            sampling = {"taskmq_job": {"task": job.task, "args": [], "kwargs": {}}}
            with start_root_span(job.task, dict(trace), {}, sampling) if trace else nullcontext():
                capture_unhandled(error)


def _is_unreported(letter: DeadLetter) -> bool:
    is_lost = letter.reason == LOST and letter.failure.type != REJECTION
    return is_lost or is_outside_attempts(letter)

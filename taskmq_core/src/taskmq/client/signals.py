"""Send a signal to a job."""

from __future__ import annotations

import base64
import logging
import threading
import time
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from taskmq.errors import DecryptionError, JobFinished, TransportError, UnknownJob
from taskmq.jobs.documents import job_kind
from taskmq.jobs.ids import new_id
from taskmq.records import JobRecord
from taskmq.states import TERMINAL
from taskmq.steps.continuations import latest_job
from taskmq.steps.definitions import DELIVER_SIGNAL
from taskmq.steps.identity import check_name
from taskmq.steps.internal_jobs import internal_call
from taskmq.steps.values import encode_value, within_limit
from taskmq.transport import checkpoints_of, known_capabilities
from taskmq.transport.documents import step_records as records

from .signal_checks import answered_error, check_signal

if TYPE_CHECKING:
    from .runtime import Runtime

__all__ = ["send_signal"]

logger = logging.getLogger("taskmq.steps")


class _Order:
    """The time in nanoseconds, strictly increasing within a process."""

    def __init__(self) -> None:
        self._last, self._lock = 0, threading.Lock()

    def next(self) -> int:
        with self._lock:
            self._last = max(self._last + 1, time.time_ns())
            return self._last


_order = _Order()


def send_signal(
    runtime: Runtime,
    job_id: str,
    name: str,
    value: object = None,
    *,
    key: str | None = None,
    wait: str | None = None,
    connection: object | None = None,
) -> None:
    """See `taskmq.Result.signal`."""
    check_name("a signal's name", name)
    if key is not None:
        check_name("a signal's key", key)
    if wait is not None:
        check_name("a signal's wait", wait)
    what = f"signal {name!r}"
    payload = within_limit(runtime, job_id, what, encode_value(runtime, what, value))
    document = records.SIGNAL + (f"key:{key}" if key else f"wait:{wait}" if wait else new_id())
    signal = records.SentSignal(name, _order.next(), payload, wait)
    data = records.encode(signal)
    checkpoints_of(runtime.job_store)  # refuses a store without steps
    job = latest_job(runtime.job_store, job_id)
    if job is not None and _needs_check(job, wait, runtime.clock.now()):
        with suppress(DecryptionError):
            known = records.read(runtime.job_store, job.id)
            if key is None or document not in known.signals:
                check_signal(known, job_id, signal)
    after_commit = runtime.front_end.signal_transaction() if connection is None else None
    is_transactional = connection is not None or after_commit is not None
    if not is_transactional and runtime.front_end.add_signal(job_id, document, data):
        if wait is not None and key is None and job is not None:
            _check_first_answer(runtime, job.id, document, signal)
        runtime.run_eagerly(job_id)
        return
    job = job if is_transactional else latest_job(runtime.job_store, job_id)
    # An unknown job may have been submitted in the same transaction.
    if runtime.front_end.has_finished(job_id, job) or (job is None and not is_transactional):
        if key is None or not runtime.job_store.documents(job_kind(job_id), [document]):
            raise _refusal(job_id, name, job)
        return
    connection = runtime.front_end.implicit_connection() if connection is None else connection
    if connection is not None or after_commit is None:  # the latter: the job is in the outbox
        queue = runtime.config.default_queue if job is None else job.queue
        _submit_delivery(runtime, queue, job_id, document, data, connection)
    if after_commit is not None:
        has_job = connection is not None
        after_commit(partial(_deliver, runtime, job_id, name, document, data, has_job))


def _needs_check(job: JobRecord, wait: str | None, now: float) -> bool:
    """The check reads all of the job's steps and signals, so a burst of them pays it only for the
    one that wakes the job. The worker checks the others."""
    is_asleep = job.has_suspended and job.visible_at > now
    return job.state not in TERMINAL and (wait is not None or is_asleep)


def _check_first_answer(
    runtime: Runtime, job_id: str, document: str, signal: records.SentSignal
) -> None:
    """Of two answers at the same moment, the store has kept the first."""
    with suppress(DecryptionError):
        stored = records.read(runtime.job_store, job_id).signals.get(document, signal)
        if stored.order != signal.order:
            raise answered_error(job_id, signal.name)


def _submit_delivery(
    runtime: Runtime, queue: str, job_id: str, document: str, data: bytes, connection: object | None
) -> None:
    """A job delivers the signal: a lock on the target's row would stall its worker."""
    arguments = job_id, document, base64.b64encode(data).decode()
    call = internal_call(runtime.tasks, DELIVER_SIGNAL, queue, *arguments)
    if known_capabilities(runtime.job_store).limits:  # one at a time keeps them in order
        call = call.options(concurrency_key=f"{DELIVER_SIGNAL}:{job_id}")
    runtime.app.submit_many([call], connection=connection)


def _deliver(
    runtime: Runtime, job_id: str, name: str, document: str, data: bytes, has_job: bool
) -> None:
    """After the commit. With ``has_job``, a worker delivers the signal if this process cannot."""
    try:
        if runtime.front_end.add_signal(job_id, document, data):
            runtime.run_eagerly(job_id)
        elif not has_job:
            logger.warning(
                "signal %r was not sent: job %s has finished or is unknown", name, job_id
            )
    except TransportError:
        if not has_job:
            raise


def _refusal(job_id: str, name: str, job: JobRecord | None) -> JobFinished | UnknownJob:
    if job is None:
        return UnknownJob(
            f"signal {name!r} was not sent: there is no job {job_id}, or it has finished and was "
            "deleted"
        )
    return JobFinished(f"signal {name!r} was not sent: job {job_id} has finished ({job.state})")

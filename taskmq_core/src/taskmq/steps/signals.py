"""Send a signal to a job."""

from __future__ import annotations

import base64
import threading
import time
from typing import TYPE_CHECKING

from taskmq.errors import JobFinished, UnknownJob
from taskmq.model import step_records as records
from taskmq.model.documents import job_kind
from taskmq.model.ids import new_id
from taskmq.records import JobRecord
from taskmq.states import TERMINAL
from taskmq.transport import checkpoints_of, known_capabilities, require_steps

from .internal_jobs import DELIVER_SIGNAL, internal_call
from .journal import check_name
from .values import encode_value, within_limit

if TYPE_CHECKING:
    from taskmq.app import App

__all__ = ["send_signal"]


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
    app: App,
    job_id: str,
    name: str,
    value: object = None,
    *,
    key: str | None = None,
    connection: object | None = None,
) -> None:
    """See `taskmq.Result.signal`."""
    check_name("a signal's name", name)
    if key is not None:
        check_name("a signal's key", key)
    what = f"signal {name!r}"
    payload = within_limit(app, job_id, what, encode_value(app, what, value))
    document = records.SIGNAL + (new_id() if key is None else f"key:{key}")
    data = records.encode(records.SentSignal(name, _order.next(), payload))
    checkpoints_of(app.transport)  # refuses a store without steps
    if connection is None and app.add_signal(job_id, document, data):
        app.run_eagerly(job_id)
        return
    (job,) = app.job_store.get([job_id])
    if connection is not None and (job is None or job.state not in TERMINAL):
        require_steps(app.transport)
        # A job delivers it after the commit: a lock on the target's row would stall its worker.
        # An unknown target may have been submitted in the same transaction.
        queue = app.config.default_queue if job is None else job.queue
        arguments = job_id, document, base64.b64encode(data).decode()
        call = internal_call(app, DELIVER_SIGNAL, queue, *arguments)
        if known_capabilities(app.transport).limits:  # one at a time keeps them in order
            call = call.options(concurrency_key=f"{DELIVER_SIGNAL}:{job_id}")
        app.submit_many([call], connection=connection)
    elif key is None or not app.transport.documents(job_kind(job_id), [document]):
        raise _refusal(job_id, name, job)


def _refusal(job_id: str, name: str, job: JobRecord | None) -> JobFinished | UnknownJob:
    if job is None:
        return UnknownJob(
            f"signal {name!r} was not sent: there is no job {job_id}, or it has finished and was "
            "deleted"
        )
    return JobFinished(f"signal {name!r} was not sent: job {job_id} has finished ({job.state})")

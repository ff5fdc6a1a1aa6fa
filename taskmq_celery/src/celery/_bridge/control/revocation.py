"""Revoke tasks in the store, by id or by stamp."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from itertools import compress
from signal import SIGTERM
from typing import TYPE_CHECKING, Any

from kombu.exceptions import OperationalError

from celery._bridge.engine import engine_for, translated
from celery._bridge.execution.dropped_tasks import job_of, report_dropped
from celery._bridge.publishing.submission import through_pauses
from celery._bridge.results import custom_states
from celery._bridge.results.custom_states import SIGNALS
from celery._bridge.results.records import records_of
from celery._bridge.steps.signals import continuing_jobs
from taskmq import JobState
from taskmq.errors import MessageError, TransportError
from taskmq.frontend.admin import release_revoked
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter, JobRecord
from taskmq.transport import known_capabilities
from taskmq.transport.documents import step_records
from taskmq_celery.message import stamp_values, stamps_of
from taskmq_celery.wire.job_pages import MAX_REVOKED, UNFINISHED, pages
from taskmq_celery.wire.mode import broker_of

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = [
    "claim_unannounced",
    "report_revoked",
    "requested_signal",
    "revoke",
    "revoke_children",
    "revoke_stamped",
    "revoked_ids",
    "revokes_by_result",
]

UNANNOUNCED = "celery.unannounced"
POLL_INTERVAL = 0.01
DEFER_TIMEOUT = 1.0


def revoke(
    app: Celery, job_ids: list[str], *, terminate: bool = False, signum: int = SIGTERM
) -> None:
    """Revoke jobs in the store. With ``terminate``, a running one is sent ``signum``."""
    if terminate:
        _request_signal(app, job_ids, signum)
    with translated():
        store = engine_for(app)._runtime.job_store
        done = through_pauses(app.conf, lambda: store.revoke(job_ids, terminate=terminate))
    report_revoked(app, list(compress(job_ids, done)), terminate=terminate)
    if known_capabilities(store).steps:
        with suppress(OperationalError):
            if continuing := continuing_jobs(app, job_ids):
                revoke(app, continuing, terminate=terminate, signum=signum)


def report_revoked(app: Celery, job_ids: list[str], *, terminate: bool) -> None:
    """Write the results, and fail the chords, of jobs that were just revoked in the store."""
    _report(app, _ended_records(app, job_ids), terminate=terminate)


def _report(app: Celery, ended: list[JobRecord], *, terminate: bool) -> None:
    report_dropped(app, ended)
    custom_states.write_many(app, {(UNANNOUNCED, job.id): "" for job in ended if job_of(app, job)})
    revoke_children(app, [record.id for record in ended if record.deliveries], terminate=terminate)


def revoke_children(app: Celery, job_ids: list[str], *, terminate: bool = False) -> None:
    """Revoke and report the tasks that these revoked jobs wait for. A built-in job revokes them
    too, also after an outage, but does not write the result backend."""
    store = engine_for(app).transport
    with suppress(OperationalError, TransportError):
        for job_id in job_ids if known_capabilities(store).steps else ():
            for child in step_records.read(store, job_id).awaited_children():
                workflow = list(pages(store, JobFilter(workflow=child)))
                unfinished = [each.id for each in workflow if each.state in UNFINISHED]
                if unfinished:  # the last first, or it would be skipped
                    store.revoke(unfinished[::-1], terminate=terminate, by=f"job {job_id}")
                ended = _ended_records(app, [each.id for each in workflow])
                _report(app, ended, terminate=terminate)
            release_revoked(store, [job_id], terminate=terminate)


def _ended_records(app: Celery, job_ids: list[str]) -> list[JobRecord]:
    """The jobs that the revocation has ended without a run.

    A worker leases an ETA message for a moment, to store it for later. If it is revoked in that
    moment it ends right afterwards, and the worker does not learn of it.
    """
    deadline = time.monotonic() + DEFER_TIMEOUT
    while True:
        records = [record for record in records_of(app, job_ids) if record is not None]
        leased = [job_of(app, record) for record in records if record.state is JobState.RUNNING]
        is_deferring = any(job and (job.eta or 0.0) > time.time() for job in leased)
        if not is_deferring or time.monotonic() >= deadline:
            return [record for record in records if record.state is JobState.REVOKED]
        time.sleep(POLL_INTERVAL)


def _request_signal(app: Celery, job_ids: list[str], signum: int) -> None:
    if signum != SIGTERM:
        custom_states.write_many(app, {(SIGNALS, each): str(int(signum)) for each in job_ids})
    elif job_ids:
        with suppress(OperationalError):  # an earlier call may have named another signal
            custom_states.delete(app, SIGNALS, *job_ids)


def requested_signal(app: Celery, job_id: str) -> int:
    """The signal that `revoke` was given for a job."""
    with suppress(OperationalError):
        return int(custom_states.read(app, SIGNALS, job_id) or SIGTERM)
    return int(SIGTERM)


def claim_unannounced(app: Celery) -> list[JobRecord]:
    """Jobs revoked while no worker held them. One worker that knows the task gets each."""
    with translated():
        ids = [each.name for each in engine_for(app).transport.documents(UNANNOUNCED)]
    records = dict(zip(ids, records_of(app, ids), strict=True)) if ids else {}
    ours = [job for job, record in records.items() if record is None or record.task in app._tasks]
    claimed = custom_states.delete(app, UNANNOUNCED, *ours) if ours else []
    return [record for job in claimed if (record := records[job]) is not None]


def revokes_by_result(app: Celery) -> bool:
    """Whether a task's result is the only record of its revocation, as on SQS."""
    if not broker_of(app.conf).has_kombu_consumer:
        return False
    from taskmq_celery.wire.broker.drivers import driver_class  # other brokers never load these

    return driver_class(app.connection_for_read()).revocation_interval is None


def revoked_ids(app: Celery) -> list[str]:
    """The ids of the revoked tasks that the store still has."""
    with translated():
        found = pages(engine_for(app).transport, JobFilter(revoked=True), MAX_REVOKED)
        return [record.id for record in found]


def revoke_stamped(
    app: Celery,
    headers: Mapping[str, Any],
    *,
    terminate: bool,
    signum: int = SIGTERM,
    only: Callable[[JobRecord], bool] | None = None,
) -> list[str]:
    """Revoke the unfinished tasks that have any of these stamps, and return their ids. Each stamp
    is one value or several. ``only`` is a further filter."""
    wanted = {name: stamp_values(values) for name, values in headers.items()}
    with translated():
        found = list(pages(engine_for(app).transport, JobFilter(states=UNFINISHED)))
    ids = [record.id for record in filter(only, found) if _has_stamp(record, wanted)]
    if ids:
        revoke(app, ids, terminate=terminate, signum=signum)
    return ids


def _has_stamp(record: JobRecord, wanted: Mapping[str, set[str]]) -> bool:
    try:
        headers = load(record.envelope).headers
    except MessageError:
        return False
    return any(
        not wanted.get(name, set()).isdisjoint(values)
        for name, values in stamps_of(headers).items()
    )

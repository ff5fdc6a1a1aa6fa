"""Return the jobs that the engine holds to Celery's queues.

On Redis, a job that came in a message is moved back atomically, as a stopping worker does it. Any
other job is published before it is deleted: an interruption can repeat a task, but not lose one.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, cast

from kombu.exceptions import EncodeError

from celery._bridge.engine import engine_for
from celery._bridge.publishing.message_publishing import as_operational_error
from taskmq import ConfigError, JobState, TaskmqError, Transport
from taskmq.errors import MessageError
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter, JobRecord
from taskmq.transport.documents import step_records
from taskmq_celery.codec import PREFIX
from taskmq_celery.execution.own_tasks import OWN_TASKS
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_fields import delivery_of
from taskmq_celery.wire.job_pages import pages
from taskmq_celery.wire.mode import mode_of
from taskmq_celery.wire.policy import at_most_once_tasks
from taskmq_celery.wire.republishing import publish_job
from taskmq_celery.wire.worker_liveness import reclaim_from_gone

from .revocation import UNFINISHED

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq_celery.wire.broker.combined import BrokerTransport

__all__ = ["Report", "roll_back"]


@dataclass
class Report:
    """The outcome of a rollback or of its dry run."""

    returned: Counter[str] = field(default_factory=Counter)
    """Numbers of jobs, by queue."""
    workflows: dict[str, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))
    """The tasks that each unfinished workflow has left."""
    left: dict[str, str] = field(default_factory=dict)
    """Why other jobs stay, by id."""
    dead_letters: int = 0


def roll_back(app: Celery, *, dry_run: bool = False) -> Report:
    """Return the engine's jobs to Celery's queues.

    Raises `ConfigError` if the broker is a job store, and `TaskmqError` while workers are running.
    """
    mode = mode_of(app)
    if not mode.has_celery_queues:
        raise ConfigError(
            "broker_url names a taskmq store, which has no Celery queues to return to"
        )
    app.loader.import_default_modules()
    app.finalize(auto=True)
    report = Report()
    if mode.has_lua_intake:  # each package needs its broker's client library
        from taskmq_celery.wire.redis import handover

        stores = handover.job_stores(engine_for(app).transport)
    else:
        from taskmq_celery.wire import broker

        stores = broker.job_stores(app)
    if not dry_run:
        if mode.has_kombu_consumer:
            _reclaim_messages(cast("BrokerTransport", engine_for(app).transport))
        for store in stores:
            _reclaim(store)
        if mode.has_lua_intake:
            report.returned += handover.return_delayed_tasks(engine_for(app).transport, app.conf)
    with app.connection_for_write(transport_options={"confirm_publish": True}) as connection:
        producer = None if dry_run else app.amqp.Producer(connection, auto_declare=False)
        with as_operational_error(connection):
            for store in stores:
                _return_jobs(app, store, producer, report)
    if mode.has_lua_intake and not dry_run:
        handover.delete_revoked_messages(engine_for(app).transport)
    return report


def _reclaim_messages(transport: BrokerTransport) -> None:
    with transport.queues.admin.driver() as driver:
        if live := driver.reclaim():
            raise TaskmqError(
                f"{live} taskmq workers are still running: stop them first. A worker killed on "
                "another host counts as gone when its lease has ended"
            )


def _reclaim(store: Transport) -> None:
    if live := [worker.id for worker in reclaim_from_gone(store)]:
        raise TaskmqError(
            f"taskmq workers are still running ({', '.join(live)}) and would take the tasks again: "
            "stop them first. A worker killed on another host counts as gone after 30 seconds"
        )


def _jobs_with_steps(store: Transport, records: list[JobRecord]) -> dict[str, str]:
    """Why Celery cannot continue a job, for those with steps and for their awaited children."""
    reasons = {}
    for record in records if store.capabilities.steps else ():
        known = step_records.read(store, record.id)
        if known.steps or known.signals:
            reasons[record.id] = "uses steps, which only a taskmq worker can continue"
        for child in known.awaited_children():
            reasons.setdefault(child, f"is awaited by {record.id}, and needs a taskmq worker")
    return reasons


def _return_jobs(app: Celery, store: Transport, producer: Any, report: Report) -> None:
    """Without a producer, only fill in the report."""
    records = list(pages(store, JobFilter(states=UNFINISHED)))
    waiting = {each.workflow or each.id for each in records if each.state is JobState.WAITING}
    at_most_once = at_most_once_tasks(app)
    report.dead_letters += sum(each.dead for each in store.stats())
    with_steps = _jobs_with_steps(store, records)
    for record in records:
        try:
            envelope = load(record.envelope)
            if not envelope.codec.startswith((PREFIX, "inbound")):
                continue  # a job of a native app on the same store
            workflow = record.workflow or record.id
            if reason := with_steps.get(record.id):
                report.left[record.id] = f"{record.task} {reason}"
            elif workflow in waiting or envelope.after or record.task in OWN_TASKS:
                report.workflows[workflow][record.task] += 1
            elif producer is None:
                report.returned[record.queue] += 1
            elif record.state is JobState.RUNNING:
                report.left[record.id] = "still leased: run this again when the lease has ended"
            elif record.reclaims and record.task in at_most_once:
                report.left[record.id] = "it has acks_late=False and may have started"
            else:
                job = ReceivedJob(engine_for(app), delivery_of(record), envelope, "")
                publish_job(app, producer, record, job)
                store.revoke([record.id], by="rollback")
                store.forget([record.id])
                report.returned[record.queue] += 1
        except (MessageError, EncodeError) as error:
            report.left[record.id] = f"cannot be converted: {error}"

"""The part of ``celery migrate`` that kombu cannot do: the tasks in the engine's Redis store."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from typing import Any

from redis import ResponseError

from taskmq import JobState
from taskmq.base.clock import SystemClock
from taskmq.codec import Payload
from taskmq.jobs.documents import job_kind
from taskmq.records import JobFilter, JobRecord
from taskmq.transport.documents import step_records
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq.transports.redis.server import allows_scripting
from taskmq.transports.redis.transfer import copy_jobs, is_same_store, remove_jobs
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.message import TOMBSTONE
from taskmq_celery.wire.job_pages import UNFINISHED, pages
from taskmq_celery.wire.worker_liveness import reclaim_from_gone

from .claims import recover
from .delayed_tasks import MAX_PLACEHOLDERS, return_all
from .pipelines import Pipelines
from .settings import layout_of, options_of

__all__ = [
    "InboundStore",
    "StoredTasks",
    "Workflow",
    "open_store",
    "recover_claims",
    "renew_placeholders",
]

Workflow = Sequence[JobRecord]
"""The unfinished jobs of a workflow, or one job that is in none."""


def open_store(app: CeleryApp, connection: Any) -> InboundStore | None:
    """The store behind a kombu connection to Redis; ``None`` if the server runs no Lua.

    Raises `taskmq.errors.TransportError`.
    """
    options = replace(options_of(app.conf, connection), lua=True)
    if not allows_scripting(options):
        return None
    lists = layout_of(app.conf, connection.transport_options, counts_steps=True)
    return InboundStore(options, SystemClock(), lists)


def recover_claims(app: CeleryApp, connection: Any) -> None:
    """Return the messages that dead workers without Lua have held to their lists."""
    options = options_of(app.conf, connection)
    with suppress(ResponseError), closing(Pipelines(options)) as redis:  # an ACL may hide them
        recover(redis, options.key_prefix)


def renew_placeholders(store: InboundStore, queues: Sequence[str]) -> None:
    """Push a placeholder for each ready job, or one if jobs are delayed, after another consumer
    has taken the old ones. Raises `taskmq.errors.TransportError`."""
    for stats in store.stats(queues):
        store.forget_placeholders(stats.queue)
        ready = stats.ready_by_priority.items()
        counts = {priority: min(count, MAX_PLACEHOLDERS) for priority, count in ready}
        if counts or stats.held or stats.delayed > stats.parked:
            store.ensure_placeholders(stats.queue, counts or {0: 1})


class StoredTasks:
    """The unfinished jobs in the source's store. Methods raise `taskmq.errors.TransportError`."""

    def __init__(self, app: CeleryApp, source: InboundStore) -> None:
        self._conf, self._source = app.conf, source
        self._busy_queues: set[str] = set()

    def return_messages(self, queues: Sequence[str]) -> None:
        """Put the ETA tasks and retries that no live worker holds back into the lists."""
        live = reclaim_from_gone(self._source)
        self._busy_queues = {queue for worker in live for queue in worker.queues}
        return_all(self._source, self._conf, queues, [worker.id for worker in live])

    def workflows(self, is_wanted: Callable[[JobRecord], bool]) -> dict[str, Workflow]:
        """The workflows with a wanted job that waits for no other, by id."""
        found = defaultdict[str, list[JobRecord]](list)
        for job in pages(self._source, JobFilter(states=UNFINISHED)):
            found[job.workflow or job.id].append(job)
        return {
            name: jobs
            for name, jobs in found.items()
            if any(job.state is not JobState.WAITING and is_wanted(job) for job in jobs)
        }

    def is_in_use(self, workflow: Workflow) -> bool:
        """Whether a worker of the source may change the workflow while it is copied."""
        return any(
            job.state is JobState.RUNNING or job.queue in self._busy_queues for job in workflow
        )

    def conflicts(self, workflow: Workflow, target: InboundStore) -> bool:
        """Whether the target has another job under one of the workflow's ids."""
        found = zip(workflow, target.get([job.id for job in workflow]), strict=True)
        return any(other and other.enqueued_at != job.enqueued_at for job, other in found)

    def has_steps(self, workflow: Workflow) -> bool:
        """Whether a job has recorded steps or received signals."""
        return any(self._source.documents(job_kind(job.id)) for job in workflow)

    def inputs_of(self, job: JobRecord) -> dict[str, Payload]:
        """The results of a job's dependencies."""
        return self._source.inputs_of(job.id)

    def remove(self, workflow: Workflow) -> None:
        remove_jobs(self._source, workflow)

    def copy_revocations(self, target: InboundStore) -> None:
        """Keep the messages of revoked tasks from running at the target."""
        revoked = list(pages(self._source, JobFilter(task=TOMBSTONE, revoked=True)))
        copy_jobs(self._source, target, revoked, {})

    def copy(
        self,
        workflows: Sequence[Workflow],
        target: InboundStore,
        queues: Mapping[str, str],
        *,
        remove: bool,
    ) -> None:
        """Copy workflows, with the finished jobs whose outcomes they may read."""
        jobs = list({job.id: job for each in workflows for job in self._members(each)}.values())
        copy_jobs(self._source, target, jobs, queues)
        queued = (JobState.QUEUED, JobState.RETRYING)
        # Only the steps that never ran have pushed placeholders.
        for queue in {queues.get(job.queue, job.queue) for job in jobs if job.state in queued}:
            target.ensure_placeholders(queue, {0: 1})
        if remove and jobs and not is_same_store(self._source, target):
            remove_jobs(self._source, jobs)

    def _members(self, workflow: Workflow) -> Iterator[JobRecord]:
        yield from workflow
        names = [workflow[0].workflow]
        for job in workflow:
            if job.deliveries:
                names += step_records.read(self._source, job.id).awaited_children()
        for name in filter(None, names):
            yield from pages(self._source, JobFilter(workflow=name))

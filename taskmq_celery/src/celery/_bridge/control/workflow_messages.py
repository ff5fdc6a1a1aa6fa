"""Publish the rest of a native workflow as Celery messages, which carry their chains and links."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from celery._bridge.engine import engine_for
from taskmq import JobState
from taskmq.codec import Payload
from taskmq.jobs.envelope import Envelope, load
from taskmq.records import JobRecord
from taskmq_celery.codec import PREFIX
from taskmq_celery.execution.own_tasks import OWN_TASKS
from taskmq_celery.execution.received_job import ReceivedJob
from taskmq_celery.execution.request_fields import delivery_of
from taskmq_celery.graph.segments import Segment
from taskmq_celery.message import CHORD, LINKS, NEXT
from taskmq_celery.wire.republishing import publish_job

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["fits_in_messages", "publish_workflow"]


def fits_in_messages(workflow: Sequence[JobRecord]) -> bool:
    """Whether each waiting job follows from the signatures that a queued job carries. A chord
    whose header is queued does not. Raises `taskmq.errors.MessageError`."""
    envelopes = {job.id: load(job.envelope) for job in workflow}
    covered = set[str]()
    for job in _queued(workflow):
        envelope = envelopes[job.id]
        segments = [each for name in (NEXT, LINKS) for each in _segments(envelopes, job.id, name)]
        if job.task in OWN_TASKS or not envelope.codec.startswith(PREFIX):
            return False
        if CHORD in envelope.headers or any(each.is_awaited for each in segments):
            return False
        covered.update([job.id], *(each.jobs for each in segments))
    return covered.issuperset(envelopes)


def publish_workflow(
    app: Celery,
    producer: Any,
    workflow: Sequence[JobRecord],
    inputs_of: Callable[[JobRecord], dict[str, Payload]],
    queues: Mapping[str, str],
) -> None:
    """Publish a workflow that `fits_in_messages`. ``queues`` renames the queues of its messages.

    Raises what `publish_job` raises.
    """
    engine, envelopes = engine_for(app), {job.id: load(job.envelope) for job in workflow}

    def signatures(job_id: str, header: str) -> list[Any]:
        segments = _segments(envelopes, job_id, header)
        return [each for segment in segments for each in segment.decoded(engine)]

    for job in _queued(workflow):
        chain, links = signatures(job.id, NEXT), signatures(job.id, LINKS)
        delivery = replace(delivery_of(job), inputs=inputs_of(job))
        publish_job(
            app,
            producer,
            replace(job, queue=queues.get(job.queue, job.queue)),
            ReceivedJob(engine, delivery, envelopes[job.id], ""),
            {"chain": chain[::-1] or None, "callbacks": links or None} if chain or links else None,
        )


def _queued(workflow: Sequence[JobRecord]) -> list[JobRecord]:
    return [job for job in workflow if job.state is not JobState.WAITING]


def _segments(envelopes: Mapping[str, Envelope], job_id: str, name: str) -> list[Segment]:
    found, header = [], envelopes[job_id].headers.get(name)
    while header:
        found.append(segment := Segment(*header))
        following = envelopes.get(segment.end or "")
        header = None if following is None else following.headers.get(NEXT)
    return found

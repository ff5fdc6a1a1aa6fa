"""Read the result of a workflow that has several final nodes. It is not stored a second time."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from taskmq.base.slices import pages_of
from taskmq.codec import CodecRegistry
from taskmq.errors import ResultError
from taskmq.records import JobRecord
from taskmq.transport import Transport
from taskmq.transport.documents import workflow_plans
from taskmq.transport.documents.added_jobs import extension_of
from taskmq.transport.job_states import PAGE, states_of

__all__ = ["final_results"]


def final_results(store: Transport, codecs: CodecRegistry, last: JobRecord) -> list[Any]:
    """The results of the nodes that ``last`` has waited for, and then of the jobs that they added.
    Raises `ResultError` if one is no longer stored."""
    plan = workflow_plans.load(store, last.workflow or "")
    node = plan and next((node for node in plan.nodes if node.id == last.id), None)
    if not plan or not node:
        raise ResultError(f"job {last.id} succeeded; its result was not stored (see store_result)")
    ids = [plan.nodes[place].id for place in node.after]
    jobs = _read(store, ids)
    level, added = list(filter(None, jobs)), list[str]()
    while level:
        more = [job_id for job in level for job_id in extension_of(job)]
        added += more
        replacements = [job.delegated_to for job in level if job.delegated_to]
        level = list(filter(None, states_of(store, more + replacements, with_envelopes=True)))
    added.sort()
    values = []
    for job_id, job in zip(ids + added, jobs + _read(store, added), strict=True):
        if job is None or job.result is None:
            raise ResultError(f"workflow {plan.id} succeeded; the result of job {job_id} is gone")
        values.append(codecs.decode(job.result))
    return values


def _read(store: Transport, job_ids: Sequence[str]) -> list[JobRecord | None]:
    return [job for page in pages_of(job_ids, PAGE) for job in store.get(page)]

"""Read the result of a node that joins several jobs, with the types that their tasks declare."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Protocol

from taskmq.base.slices import pages_of
from taskmq.codec import CodecRegistry
from taskmq.codec.argument_conversion import convert
from taskmq.errors import DecodeError, ResultError
from taskmq.records import JobRecord
from taskmq.transport import Transport
from taskmq.transport.documents import workflow_plans
from taskmq.transport.documents.added_jobs import extension_of
from taskmq.transport.documents.workflow_plans import COLLECT, Plan, PlannedNode
from taskmq.transport.job_states import PAGE, states_of

__all__ = ["result_list"]


class ResultTypes(Protocol):
    """See `taskmq.client.front_end.FrontEnd`."""

    def child_result_type(self, task: str) -> object: ...


class Runtime(Protocol):
    """See `taskmq.client.runtime.Runtime`."""

    codecs: CodecRegistry

    @property
    def job_store(self) -> Transport: ...
    @property
    def front_end(self) -> ResultTypes: ...


def result_list(runtime: Runtime, job: JobRecord) -> Any:
    """The result of a built-in job that maps or collects. Raises `ResultError`."""
    plan = workflow_plans.load(runtime.job_store, job.workflow) if job.workflow else None
    node = plan and next((node for node in plan.nodes if node.id == job.id), None)
    if job.result is not None:
        value = runtime.codecs.decode(job.result)
        return _restored(runtime, plan, node, value) if plan and node else value
    if not plan or not node:
        raise ResultError(f"job {job.id} succeeded; its result was not stored (see store_result)")
    return _restored(runtime, plan, node, _final_results(runtime, plan, node))


def _restored(runtime: Runtime, plan: Plan, node: PlannedNode, value: Any) -> Any:
    if node.task != COLLECT and not node.maps:
        return _as_result_of(runtime, node.task, value)
    if not isinstance(value, list):  # a `LostJob`
        return value
    if node.maps:
        return [_as_result_of(runtime, node.maps, each) for each in value]
    may_have_losses = node.id in plan.run_anyway
    for index, (place, item) in enumerate(zip(node.after, value, strict=False)):
        source = plan.nodes[place]
        if not (may_have_losses and isinstance(item, dict) and item.get("job_id") == source.id):
            value[index] = _restored(runtime, plan, source, item)
    return value


def _as_result_of(runtime: Runtime, name: str, value: Any) -> Any:
    """A value that does not fit the annotation stays as it is, such as that of an added job."""
    if (hint := runtime.front_end.child_result_type(name)) is not None:
        with suppress(DecodeError):
            return convert(value, hint, runtime.codecs.adapters)
    return value


def _final_results(runtime: Runtime, plan: Plan, last: PlannedNode) -> list[Any]:
    """The results of the nodes that ``last`` has waited for, and then of the jobs that they added.
    They are not stored a second time."""
    store, ids = runtime.job_store, [plan.nodes[place].id for place in last.after]
    jobs = _read(store, ids)
    level, added = list(filter(None, jobs)), list[str]()
    while level:
        more = [job_id for job in level for job_id in extension_of(job)]
        added += more
        replacements = [job.delegated_to for job in level if job.delegated_to]
        level = list(filter(None, states_of(store, more + replacements, with_envelopes=True)))
    added.sort()
    values: list[Any] = []
    for job_id, job in zip(ids + added, jobs + _read(store, added), strict=True):
        if job is None or job.result is None:
            raise ResultError(f"workflow {plan.id} succeeded; the result of job {job_id} is gone")
        value = runtime.codecs.decode(job.result)
        values.append(value if len(values) < len(ids) else _as_result_of(runtime, job.task, value))
    return values


def _read(store: Transport, job_ids: Sequence[str]) -> list[JobRecord | None]:
    return [job for page in pages_of(job_ids, PAGE) for job in store.get(page)]

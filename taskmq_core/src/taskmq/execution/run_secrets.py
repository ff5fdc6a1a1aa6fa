"""Find the jobs whose secrets a run can repeat: its own, its batch, and those that it saw fail."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from taskmq.admin.masking.output import MaskedEnvelope, MaskedGroup, MaskedJob, mask
from taskmq.admin.masking.redaction import Redaction, load_hook
from taskmq.errors import TransportError
from taskmq.jobs.active_job import without_retries
from taskmq.records import Failure
from taskmq.tasks.batching import active_batch
from taskmq.tasks.context import TaskContext, active_context, thread_owners

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime

__all__ = ["jobs_of", "running_jobs", "without_other_secrets"]

_of_threads: list[MaskedGroup[TaskContext]] = []
"""At most one group. It is replaced when most of its jobs have ended."""


def running_jobs() -> Sequence[MaskedJob]:
    """For the native job of this thread or coroutine, or all that may have started this thread."""
    context = active_context.get()
    owners = thread_owners() if context is None else [context]
    if not owners or not owners[0]._runtime.front_end.masks_logs:
        return ()
    if len(owners) == 1:
        return jobs_of(owners[0])
    if not _of_threads or len(_of_threads[0].seen) > 2 * len(owners):
        _of_threads[:] = [MaskedGroup(owners[0]._runtime, thread_owners, _of_runs)]
    return [*jobs_of(owners[0]), *_of_threads]


def jobs_of(context: TaskContext) -> Sequence[MaskedJob]:
    """The run's own job comes first."""
    known, batch = context.masked_jobs, active_batch.get()
    if "own" not in known:
        known["own"] = MaskedEnvelope(context._runtime, context.envelope, context.delivery)
    if "batch" not in known and batch is not None and batch.context is context:
        known["batch"] = MaskedGroup(context._runtime, partial(list, batch.jobs), _of_runs)
    return [*(known[name] for name in ("own", "batch") if name in known), *_failed_jobs(context)]


def without_other_secrets(failure: Failure, context: TaskContext) -> Failure:
    """A failure to store. Its readers know only the secrets of its own job."""
    texts = mask([failure.message, failure.traceback, failure.args], _failed_jobs(context))
    if isinstance(texts, str):  # masking has failed, and this is the only copy of the error
        return failure
    return replace(failure, message=texts[0], traceback=texts[1], args=texts[2])


def _of_runs(contexts: Iterable[TaskContext]) -> Iterator[str]:
    for each in contexts:
        for job in (
            MaskedEnvelope(each._runtime, each.envelope, each.delivery),
            *_failed_jobs(each),
        ):
            yield from job.redaction.secrets.texts.copy()


def _failed_jobs(context: TaskContext) -> Sequence[MaskedJob]:
    known, failures, losses = context.masked_jobs, context.failures_read, context.delivery.losses
    if not (failures or losses) or not context._runtime.front_end.masks_logs:
        return ()
    if "failed" not in known:
        failures.update({key: each.failure for key, each in (losses or {}).items() if each.failure})
        find = partial(_of_failures, context._runtime, failures)
        known["failed"] = MaskedGroup(context._runtime, failures.keys, find)
    return [known["failed"]]


def _of_failures(runtime: Runtime, failures: Mapping[str, Failure], ids: set[str]) -> list[str]:
    hook = load_hook(runtime.config)
    try:
        with without_retries():
            jobs = filter(None, runtime.transport.get(list(ids)))
            return [text for job in jobs for text in Redaction(runtime, hook, job).secrets.texts]
    except TransportError:  # any part of the messages may be secret
        return [failures[each].message for each in ids]

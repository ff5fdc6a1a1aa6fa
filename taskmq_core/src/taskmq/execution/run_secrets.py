"""Find the jobs whose secrets a run can repeat: its own, its batch, its inputs, and those that
it saw fail."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from taskmq.admin.job_output import shown_output
from taskmq.admin.masking.job_secrets import NOT_JSON, parsed
from taskmq.admin.masking.output import MaskedEnvelope, MaskedGroup, MaskedJob, mask
from taskmq.admin.masking.parameters import parameters_of
from taskmq.admin.masking.redaction import Redaction, load_hook
from taskmq.admin.masking.secrets import leaves
from taskmq.admin.step_display import shown_steps
from taskmq.admin.steps import steps_of
from taskmq.codec import Payload
from taskmq.errors import Interrupted, TransportError
from taskmq.jobs.active_job import without_retries
from taskmq.records import Failure, JobRecord
from taskmq.tasks.batching import active_batch
from taskmq.tasks.context import TaskContext, active_context, thread_owners
from taskmq.transport import Ack
from taskmq.transport.documents.added_jobs import with_kept_headers
from taskmq.transport.documents.repeated_secrets import (
    REPEATED,
    RepeatedSecrets,
    flagged,
    repeated_by,
)
from taskmq.transport.job_states import states_of

from .secret_screen import flagged_inputs, has_stored_more

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime

__all__ = ["jobs_of", "running_jobs", "with_repeated_secrets", "without_other_secrets"]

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
        if context.delivery.inputs and (inputs := flagged_inputs(context)):
            find = partial(_of_inputs, context._runtime, inputs)
            known["inputs"] = MaskedGroup(context._runtime, inputs.keys, find)
    if "batch" not in known and batch is not None and batch.context is context:
        known["batch"] = MaskedGroup(context._runtime, partial(list, batch.jobs), _of_runs)
    names = ("own", "batch", "inputs")
    return [*(known[name] for name in names if name in known), *_failed_jobs(context)]


def with_repeated_secrets(ack: Ack, context: TaskContext) -> Ack:
    """An ack that tells readers which secrets the job has repeated."""
    try:
        repeated = _repeated(ack, context)
    except Interrupted:
        raise
    except Exception:  # the job has done its work, but any part of its result may be secret
        repeated = RepeatedSecrets(_all_texts(ack.result), has_secrets=True)
    if repeated is None:
        return ack
    if repeated.texts:
        ack = replace(ack, result=flagged(ack.result))
    limit = context._runtime.config.keep_arguments
    return with_kept_headers(ack, context.envelope, limit, {REPEATED: repeated})


def _repeated(ack: Ack, context: TaskContext) -> RepeatedSecrets | None:
    """``None`` if readers need nothing. The steps and the output are masked here as for display."""
    runtime, jobs = context._runtime, jobs_of(context)
    rules = jobs[0].redaction.rules
    display = Redaction.of_call(runtime, None, "", (), {}, parameters_of)
    secrets = display.secrets
    secrets.add(text for job in jobs for text in job.redaction.secrets.texts.copy())
    if context.journal and (inputs := flagged_inputs(context)):
        secrets.add(_of_inputs(runtime, inputs, set(inputs)))
    secrets.masked = set()
    if secrets and ack.result is not None:
        value = parsed(ack.result)  # another encoding may wrap the JSON of a Celery task
        secrets.mask_value(ack.result.data.decode(errors="replace") if value is NOT_JSON else value)
    known = None if secrets else sorted(rules)
    if secrets and has_stored_more(context):
        with suppress(TransportError):
            _display_steps_and_output(context, display)
            known = sorted(rules)
    elif not (secrets.masked or known):
        return None
    return RepeatedSecrets(secrets.repeated(), bool(secrets), known)


@without_retries()
def _display_steps_and_output(context: TaskContext, display: Redaction) -> None:
    store = context._runtime.transport
    if (job := states_of(store, [context.id])[0]) is not None:
        steps = steps_of(store, job.id, context.clock.now())
        shown_steps(job, steps, display, len(steps.steps))
        shown_output(store, job.id, display)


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


def _of_inputs(runtime: Runtime, inputs: Mapping[str, Payload], ids: set[str]) -> Iterator[str]:
    jobs: Sequence[JobRecord | None] = [None] * len(ids)
    with suppress(TransportError), without_retries():
        found = states_of(runtime.transport, sorted(ids), with_envelopes=True)
        yield from sorted(repeated_by(runtime.transport, found))
        jobs = found
    for job_id, job in zip(sorted(ids), jobs, strict=True):
        if job is None:  # any part of its result may be secret
            yield from _all_texts(inputs[job_id])


def _all_texts(result: Payload | None) -> list[str]:
    with suppress(RecursionError):  # such a value is not shown
        return [] if result is None else list(leaves(parsed(result)))
    return []


def _of_failures(runtime: Runtime, failures: Mapping[str, Failure], ids: set[str]) -> list[str]:
    hook = load_hook(runtime.config)
    try:
        with without_retries():
            jobs = filter(None, runtime.transport.get(list(ids)))
            return [text for job in jobs for text in Redaction(runtime, hook, job).secrets.texts]
    except TransportError:  # any part of the messages may be secret
        return [failures[each].message for each in ids]

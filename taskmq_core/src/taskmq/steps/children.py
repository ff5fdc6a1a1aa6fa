"""Run child jobs, and wait for them without holding a slot.

The children are stored together with two built-in jobs. `DELIVER_OUTCOME` depends on them all, and
hands their results to the parent. `REVOKE_CHILDREN` depends on the parent, and revokes its awaited
children if it is revoked or deleted.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from msgspec.structs import replace

from taskmq.call import Call
from taskmq.envelope import Dependency
from taskmq.errors import JobExpired, JobRevoked, JobSkipped, RemoteError, ResultError, StepError
from taskmq.model.ids import new_id
from taskmq.model.step_records import ChildOutcome, Step
from taskmq.records import Loss
from taskmq.states import TERMINAL, JobState

from .internal_jobs import DELIVER_OUTCOME, cleanup_call, internal_call
from .journal import Journal
from .methods import Waiting

__all__ = ["calls_of", "run"]


def calls_of(journal: Journal, name: str, given: Sequence[object]) -> tuple[list[Call[Any]], bool]:
    """The calls that ``run`` was given, and whether it returns one result instead of a list."""
    to_call = journal.app.child_call
    if len(given) == 1 and (only := to_call(given[0])) is not None:
        return [only], True
    items = list(given[0]) if len(given) == 1 and isinstance(given[0], Iterable) else given
    calls = [call for call in map(to_call, items) if call is not None]
    if len(calls) < len(items) or not given:
        raise StepError(f"run {name!r} needs calls, as in run({name!r}, resize.call(path))")
    return calls, False


def run(journal: Journal, key: str, name: str, calls: Sequence[Call[Any]]) -> list[Any] | Waiting:
    """The children's results, once all have ended. Raises the error of the first that failed."""
    if not calls:
        return []
    step = journal.records.steps.get(key)
    if step is None or _is_abandoned(journal, step):
        step = _start(journal, key, name, calls, step)
    outcomes = journal.records.outcome_of(step)
    if outcomes is None:
        return Waiting(None)
    hints = [call.task.result_type for call in calls]
    if len(hints) != len(outcomes):  # the code has changed since the children were started
        hints = [None] * len(outcomes)
    return [_value(journal, *each) for each in zip(step.children, outcomes, hints, strict=True)]


def _is_abandoned(journal: Journal, step: Step) -> bool:
    """Whether no outcome has come and none will: the run crashed before it stored its jobs, or the
    job that delivers the outcome has ended without doing so."""
    if journal.records.outcome_of(step) is not None:
        return False
    store = journal.app.transport
    (courier,) = journal.through_outage(lambda: store.get([str(step.outcome)]))
    if courier is not None and courier.state not in TERMINAL:
        return False
    journal.refresh()
    return journal.records.outcome_of(step) is None


def _start(
    journal: Journal, key: str, name: str, calls: Sequence[Call[Any]], earlier: Step | None
) -> Step:
    """Record the ids first, so that starting again stores no child twice."""
    context, app = journal.context, journal.app
    if not journal.is_stored:
        raise StepError(f"run {name!r} needs a stored job: submit the task to a worker")
    if any(call.with_.key is not None for call in calls):
        raise StepError(
            f"run {name!r} has a call with key=, which could name a job that is not its child. "
            "Remove the key: run submits each child once"
        )
    ids = tuple(call.with_.id or app.new_id(context.clock.now()) for call in calls)
    if earlier is not None and len(earlier.children) == len(calls):
        ids = earlier.children
    step = replace(earlier or journal.begin("run", name), children=ids, outcome=new_id())
    journal.record(key, step)
    children = [
        replace(context.with_trace(call), id=child_id, feeds=True)
        for call, child_id in zip(calls, ids, strict=True)
    ]
    deliver = replace(
        internal_call(app, DELIVER_OUTCOME, context.queue, context.id),
        id=step.outcome,
        after=tuple(Dependency(child_id) for child_id in ids),
        run_if="finished",
    )
    journal.through_outage(lambda: app.submit_many([*children, deliver, cleanup_call(context)]))
    return step


def _value(journal: Journal, child_id: str, outcome: ChildOutcome, hint: object) -> Any:
    if outcome.loss is not None:
        raise journal.app.child_error(child_id, outcome.loss) or _error_of(child_id, outcome.loss)
    return journal.decode(outcome.result, outcome.result and hint)


def _error_of(child_id: str, loss: Loss) -> ResultError:
    """The error that ``get()`` raises for such a job."""
    if loss.state == JobState.FAILED:
        if loss.failure is None:
            return RemoteError(loss.reason or "failed", f"job {child_id}", reason=loss.reason)
        failure = loss.failure
        return RemoteError(failure.type, failure.message, failure.traceback, loss.reason)
    if loss.state == JobState.EXPIRED:
        return JobExpired(f"job {child_id} expired before it started")
    if loss.state == JobState.SKIPPED:
        return JobSkipped(f"job {child_id} was skipped: a job it depends on did not succeed")
    return JobRevoked(f"job {child_id} was revoked or deleted")

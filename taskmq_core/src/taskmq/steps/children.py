"""Run child jobs, and wait for them without holding a slot.

The children are stored together with two built-in jobs. `DELIVER_OUTCOME` depends on them all, and
hands their results to the parent. `REVOKE_CHILDREN` depends on the parent, and revokes its awaited
children if it is revoked or deleted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import replace

from taskmq.call import Call
from taskmq.errors import JobExpired, JobRevoked, JobSkipped, RemoteError, ResultError, StepError
from taskmq.jobs.active_job import note_failure
from taskmq.jobs.envelope import Dependency
from taskmq.jobs.ids import new_id
from taskmq.records import Loss
from taskmq.states import TERMINAL, JobState
from taskmq.transport.documents.step_records import ChildOutcome, Step

from .commits import Held
from .definitions import DELIVER_OUTCOME, Invocation, Waiting
from .inputs import digests
from .internal_jobs import cleanup_call, internal_call
from .journal import Journal

if TYPE_CHECKING:
    from taskmq.tasks.context import TaskContext

__all__ = ["Children"]

ROLLED_BACK = (
    "its transaction had writes, and the suspension has rolled it back. Commit before run(), or "
    "move it out of the transaction"
)


class Children:
    """One call of ``run``. Its record decides: the arguments are read only to start the children,
    since a query that gave them may have another answer when the job resumes."""

    def __init__(self, journal: Journal, name: str, given: Sequence[object]) -> None:
        self._journal, self._name, self._given = journal, name, given
        self._context = cast("TaskContext", journal.context)  # a journal names only a part of it
        self._front_end = self._context._runtime.front_end
        self._only = self._front_end.child_call(given[0]) if len(given) == 1 else None
        self.inputs = b""
        """A hash of a single call's arguments."""
        if self._only is not None:
            arguments = [*self._only.args, *self._only.kwargs.values()]
            self.inputs = digests(self._context.id, arguments, depth=5)

    def results(self, key: str, invocation: Invocation) -> object:
        """The children's results once all have ended, or `Waiting`. Raises the error of the first
        that failed."""
        journal = self._journal
        step = journal.records.steps.get(key)
        if step is not None and step.error is not None:
            journal.delete(key)
            raise StepError(f"run {self._name!r} did not start its children: {step.error}")
        if step is None or (step.children and self._is_abandoned(step)):
            step = self._start(key, step, invocation)
        outcomes = journal.records.outcome_of(step) if step.children else []
        if outcomes is None:
            return Waiting(None)
        journal.mark_done(key, step)
        children = zip(step.children, outcomes, self._result_types(step), strict=True)
        values = [self._value(*each) for each in children]
        return values[0] if self._only is not None and values else values

    def _calls(self) -> list[Call[Any]]:
        given, name = self._given, self._name
        if self._only is not None:
            return [self._only]
        items = list(given[0]) if len(given) == 1 and isinstance(given[0], Iterable) else given
        calls = [call for call in map(self._front_end.child_call, items) if call is not None]
        if len(calls) < len(items) or not given:
            raise StepError(f"run {name!r} needs calls, as in run({name!r}, resize.call(path))")
        return calls

    def _result_types(self, step: Step) -> list[object]:
        count = len(step.children)
        if self._only is not None or not step.tasks:  # version 0.2.0 recorded no tasks
            calls = self._calls() if count else []
            hints: list[object] = [call.task._taskmq_spec.result_type for call in calls]
            return hints if len(hints) == count else [None] * count
        hints = list(map(self._front_end.child_result_type, step.tasks))
        return hints * count if len(hints) == 1 else hints

    def _is_abandoned(self, step: Step) -> bool:
        """Whether no outcome has come and none will: the run crashed before it stored its jobs, or
        the job that delivers the outcome has ended without doing so."""
        journal = self._journal
        if journal.records.outcome_of(step) is not None:
            return False
        store = journal.runtime.transport
        (courier,) = journal.through_outage(lambda: store.get([str(step.outcome)]))
        if courier is not None and courier.state not in TERMINAL:
            return False
        journal.refresh()
        return journal.records.outcome_of(step) is None

    def _start(self, key: str, earlier: Step | None, invocation: Invocation) -> Step:
        """Record the ids first, so that starting again stores no child twice. The children of a
        task that has uncommitted writes are stored after the commit."""
        journal, name, calls = self._journal, self._name, self._calls()
        step = earlier or journal.begin("run", name, invocation)
        if not calls:
            return journal.record(key, replace(step, children=(), is_done=True))
        if not journal.is_stored:
            raise StepError(f"run {name!r} needs a stored job: submit the task to a worker")
        if any(call.with_.key is not None for call in calls):
            raise StepError(
                f"run {name!r} has a call with key=, which could name a job that is not its child. "
                "Remove the key: run submits each child once"
            )
        ids = step.children
        if len(ids) != len(calls):
            now = self._context.clock.now()
            ids = tuple(call.with_.id or self._context._runtime.new_id(now) for call in calls)
        tasks = tuple(call.task.name for call in calls)
        tasks = tasks[:1] if len(set(tasks)) == 1 else tasks
        step = replace(step, children=ids, tasks=tasks, outcome=new_id())
        store = journal.through_outage(
            lambda: self._front_end.prepare_children(self._jobs(step, calls), self._context)
        )
        commits = journal.commits
        written = [each for each in commits.watch.open_transactions() if each.may_have_written()]
        if awaited := written or commits.store_locks():
            later = journal.before_suspension.append
            start = partial(later, partial(self._store_after_run, key, step, store))
            refuse = partial(later, partial(self._fail_next_run, key, step, ROLLED_BACK))
            commits.held.append(
                Held(commits.pending(awaited), start, None, refuse if written else start)
            )
        else:
            journal.record(key, step)
            journal.through_outage(store)
        return step

    def _jobs(self, step: Step, calls: Sequence[Call[Any]]) -> list[Call[Any]]:
        context = self._context
        children = [
            replace(context.with_trace(call), id=child_id, feeds=True)
            for call, child_id in zip(calls, step.children, strict=True)
        ]
        deliver = replace(
            internal_call(context._runtime.tasks, DELIVER_OUTCOME, context.queue, context.id),
            id=step.outcome,
            after=tuple(Dependency(child_id) for child_id in step.children),
            run_if="finished",
        )
        return [*children, deliver, cleanup_call(context)]

    def _store_after_run(self, key: str, step: Step, store: Callable[[], object]) -> None:
        self._journal.record(key, step)
        try:
            self._journal.through_outage(store)
        except Exception as error:  # the next run raises it
            self._fail_next_run(key, step, str(error))

    def _fail_next_run(self, key: str, step: Step, error: str) -> None:
        """The function has ended, so the job resumes at once and ``run`` raises the error then."""
        self._journal.record(key, replace(step, children=(), error=error))
        self._journal.resume_by(0.0)

    def _value(self, child_id: str, outcome: ChildOutcome, hint: object) -> Any:
        if (loss := outcome.loss) is not None:
            note_failure(child_id, loss.failure)
            raise self._front_end.child_error(child_id, loss) or _error_of(child_id, loss)
        return self._journal.decode(outcome.result, outcome.result and hint)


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

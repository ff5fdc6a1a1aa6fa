"""`TaskContext`: a running task's access to its own job."""

from __future__ import annotations

import datetime
import logging
import math
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import Context, ContextVar, Token, copy_context
from typing import TYPE_CHECKING, Any, TypeVar, cast, overload

from msgspec.structs import replace

from taskmq.base.clock import Clock
from taskmq.base.durations import Duration
from taskmq.base.name_advice import explain_attributes, explain_keywords
from taskmq.base.validation import name_of
from taskmq.call import Call, Expandable, Extension, Partial, Replacement
from taskmq.errors import (
    ConfigError,
    JobCancelled,
    MessageTooLarge,
    ReleaseJob,
    RetryJob,
    TaskmqError,
)
from taskmq.jobs import active_job
from taskmq.jobs.deliveries import CoolDown
from taskmq.jobs.dependency_inputs import inject
from taskmq.jobs.envelope import Dependency, Envelope
from taskmq.jobs.ids import child_id, new_id
from taskmq.jobs.retry import DEFAULT_RETRY, policy_of_job
from taskmq.steps.definitions import active_step
from taskmq.steps.methods import REPLACES, StepMethods
from taskmq.transport import Delivery
from taskmq.transport.documents.added_jobs import ADDED, added_ids
from taskmq.transport.documents.progress import Report, copy_for_masking
from taskmq.transport.to_thread import in_thread

from .final_jobs import other_ends
from .gate_use import GateUse, units_by_cost, wait_of

if TYPE_CHECKING:
    from taskmq.admin.masking.output import MaskedJob
    from taskmq.app import App
    from taskmq.client.results.result import Result
    from taskmq.codec import Payload
    from taskmq.records import Failure
    from taskmq.steps.journal import Journal
    from taskmq.transactions.base import Transaction

    from .middleware import PendingSubmit
    from .run_output import RunOutput
    from .task import Task

__all__ = [
    "CoroutineContext",
    "TaskContext",
    "TaskLog",
    "active_context",
    "current_app",
    "current_task",
    "thread_owners",
]

D = TypeVar("D")
_creating_journal = threading.Lock()
_creating_output = threading.Lock()

# The lower layer knows only a part of the context. Every job that it holds is a `TaskContext`.
active_context = cast("ContextVar[TaskContext | None]", active_job.active_context)
thread_owners = cast("Callable[[], list[TaskContext]]", active_job.thread_owners)


@overload
def current_task() -> TaskContext: ...


@overload
def current_task(default: D, /) -> TaskContext | D: ...


def current_task(*default: Any) -> Any:
    """Return the context of the running task. Outside a task, return ``default`` or raise
    `TaskmqError`.

    >>> print(current_task(None))
    None
    """
    context = active_context.get()
    if context is None:
        if default:
            return default[0]
        raise TaskmqError(
            "no task is running here: current_task() works inside a task only. To run one in a "
            "test, submit it under taskmq.testing.eager(app)"
        )
    return context


def current_app() -> App:
    """The app whose task is running. Raises `TaskmqError` outside of one."""
    return current_task().app


def _field_of_front_end(context: TaskContext, name: str) -> Callable[[], object] | None:
    is_own = name.startswith("_") or hasattr(type(context), name)  # such as an empty slot
    return None if is_own else context._runtime.front_end.request_field(context, name)


@explain_attributes("context", _field_of_front_end)
class TaskContext(StepMethods):
    """The job that a task is running. Get it from `current_task`, or as ``self.request`` in a
    class-based task or with ``bind=True``.

    ``attempt`` starts at 1 and increases with each retry. ``deliveries`` counts how often a worker
    received the job. ``deadline`` is the epoch second at which ``timeout`` ends, or ``None``. A
    plain function in a thread is not interrupted then, so it should check `remaining`.

    ``cancelled`` becomes true when the job is revoked, or the store reports that its lease is lost.
    `lease_lost` needs no answer from the store.
    """

    __slots__ = (
        "_deadline",
        "_extend",
        "_hook_variables",
        "_is_stopping",
        "_lease_left",
        "_progress_revision",
        "_runtime",
        "app",
        "cancelled",
        "clock",
        "delayed_hooks",
        "delivery",
        "endings",
        "envelope",
        "failures_read",
        "gate_use",
        "given",
        "has_called_after_return",
        "has_ended",
        "has_read_deadline",
        "has_seen_lease_end",
        "is_batch",
        "is_interrupted",
        "is_reclaimed",
        "journal",
        "masked_jobs",
        "pending_submits",
        "reported_result",
        "run_output",
        "started_at",
        "thread_id",
        "transactions",
        "variables",
        "worker",
    )

    def __init__(
        self,
        app: App,
        delivery: Delivery,
        envelope: Envelope,
        *,
        worker: str = "",
        clock: Clock,
        extend: Callable[[Delivery], bool] | None = None,
        is_stopping: Callable[[], bool] = lambda: False,
        lease_left: Callable[[Delivery], float] = lambda delivery: math.inf,
    ) -> None:
        self.app = app
        self._runtime = app._runtime
        self.delivery = delivery
        self.envelope = envelope
        self.worker = worker
        """The name of the worker that runs the job."""
        self.clock = clock
        self.given: tuple[Sequence[Any], dict[str, Any]] | None = None
        """The objects that the task was called with, if `FrontEnd.keeps_changed_arguments`."""
        self.cancelled = False
        self.is_reclaimed = False
        """The store has reported that the lease is lost."""
        self.is_interrupted = False
        """The worker has interrupted the task, so its result or error does not count."""
        self.thread_id = 0
        """The thread that runs the task; 0 on an event loop."""
        self.has_seen_lease_end = False
        """The task's last look at `lease_lost` found that the lease had run out."""
        self._lease_left = lease_left
        self.started_at = clock.now()
        self._deadline = None if envelope.timeout is None else self.started_at + envelope.timeout
        self.has_read_deadline = False
        self.has_called_after_return = False
        self._hook_variables: Context | None = None
        """The context in which a plain task's async hooks run."""
        self.has_ended = False
        """The task is over, and its hooks run. The deadline does not apply to them."""
        self.delayed_hooks: list[tuple[str, object]] | None = None
        """If it is a list, hooks and their arguments wait here until the outcome is readable."""
        self.endings: list[tuple[object, str | None]] = []
        """The control signals, replacements and extensions that the task has created, each with
        the key of the step that it was created in. The error of a final timeout is one too."""
        self._progress_revision: str | None = None
        self.is_batch = False
        """Whether a batch function runs, whose entries may be control signals."""
        self.reported_result: Payload | None = None
        """Stored in place of the return value, unless other jobs need that."""
        self.pending_submits: tuple[PendingSubmit, ...] = ()
        """The calls of each `replace` and `extend`, until the run has ended."""
        self.variables: dict[ContextVar[Any], object] | None = None
        """The context variables at the end of the task, before middleware has reset them."""
        self.journal: Journal | None = None
        """The job's steps, once the task has used one."""
        self.run_output: RunOutput | None = None
        """The chunks of this run, once the task has emitted one."""
        self.transactions: dict[Transaction, None] | None = None
        """The SQLAlchemy transactions that the run has begun, for its steps."""
        self.failures_read: dict[str, Failure] = {}
        """The errors of other jobs that were raised in this run, by job id."""
        self.gate_use: GateUse | None = None
        self.masked_jobs: dict[str, MaskedJob] = {}
        """The cache of `taskmq.execution.run_secrets`."""
        self._extend = extend
        self._is_stopping = is_stopping

    @property
    def deadline(self) -> float | None:
        self.has_read_deadline = True
        return self._deadline

    @deadline.setter
    def deadline(self, value: float | None) -> None:
        self._deadline = value

    @property
    def _steps(self) -> Journal:
        with _creating_journal:
            self.journal = self.journal or self._runtime.front_end.open_journal(self)
            return self.journal

    def _note_ending(self, ending: object) -> None:
        step = active_step.get()
        self.endings.append((ending, None if step is None else step[1]))

    def _submit_cleanup(self) -> None:
        from taskmq.steps.internal_jobs import cleanup_call  # most tasks have no steps

        self.app.submit_many([cleanup_call(self)])

    @property
    def is_stopping(self) -> bool:
        """Whether the worker is shutting down, and waits for this job to end."""
        return self._is_stopping()

    @property
    def lease_lost(self) -> bool:
        """Whether another worker may be running this job: the store has taken the lease away, or a
        whole lease has passed without a renewal.

        A task that ends after it has read true is run again, so it can simply return. The value is
        false again if the worker renews the lease before another worker takes the job.
        """
        if self.is_reclaimed:
            return True
        self.has_seen_lease_end = has_ended = self._lease_left(self.delivery) <= 0
        return has_ended

    @property
    def id(self) -> str:
        """The job's id. It stays the same across retries."""
        return self.delivery.job_id

    @property
    def task(self) -> str:
        """Name of the task."""
        return self.envelope.task

    @property
    def queue(self) -> str:
        """The queue that the job came from."""
        return self.delivery.queue

    @property
    def attempt(self) -> int:
        """The number of this attempt, from 1."""
        return self.delivery.attempt

    @property
    def deliveries(self) -> int:
        return self.delivery.deliveries

    @property
    def reclaims(self) -> int:
        """How often the job was reclaimed from a lost worker."""
        return self.delivery.reclaims

    @property
    def arguments(self) -> tuple[list[Any], dict[str, Any]]:
        """The job's positional and keyword arguments, for use in hooks.

        They are decoded on each access and not converted to the annotated types. Raises
        `DecodeError` and `PayloadUnavailable`. In a converted app, they are the task's own objects.
        """
        if self.given is not None:
            return list(self.given[0]), self.given[1]
        return self._stored_arguments()

    def _stored_arguments(self) -> tuple[list[Any], dict[str, Any]]:
        args, kwargs = self._runtime.arguments_of(self.envelope)
        if not self.envelope.after:
            return args, kwargs
        return inject(self.delivery, self.envelope, self._runtime.codecs.decode, args, kwargs)

    @property
    def headers(self) -> Mapping[str, Any]:
        """The headers that the caller or middleware gave the job."""
        return self.envelope.headers

    @property
    def trace(self) -> Mapping[str, str]:
        """The job's trace context, such as a W3C ``traceparent``."""
        return self.envelope.trace

    @property
    def log(self) -> TaskLog:
        """A logger whose records carry job_id, task, attempt, queue and worker."""
        return TaskLog(self)

    def remaining(self) -> float | None:
        """Seconds until the deadline, negative once it has passed; ``None`` without one."""
        deadline = self.deadline
        return None if deadline is None else deadline - self.clock.now()

    @property
    def is_last_attempt(self) -> bool:
        """Whether the job will not be retried, because its attempts are used up or its ack policy
        is ``on_completion``."""
        policy = policy_of_job(self.app.tasks[self.task].policy.retry, self.envelope.max_attempts)
        is_last = (policy or DEFAULT_RETRY).is_last(self.attempt)
        return is_last or self.envelope.ack == "on_completion"

    def progress(self, state: str = "PROGRESS", meta: Any = None) -> None:
        """Report progress, for `Result.progress`: ``ctx.progress("UPLOADING", {"done": 3})``.

        Each report replaces the previous one. A store outage is logged and does not fail the job.
        Raises `ConfigError`, `EncodeError` and `MessageTooLarge`.
        """
        self._save_progress(state, meta)

    def _save_progress(self, state: str, meta: Any) -> None:
        name_of("the progress state", state)
        payload, limit = self._runtime.codecs.encode(meta), self._runtime.config.max_message_bytes
        if len(payload.data) > limit:
            raise MessageTooLarge(
                f"the progress of {self.task} is {len(payload.data):,} bytes, over the limit of "
                f"{limit:,} (max_message_bytes); report a summary"
            )
        if not self.is_reclaimed:
            now, arguments = self.clock.now(), copy_for_masking(self.envelope)
            last, self._progress_revision = self._progress_revision, new_id()
            report = Report(self.id, state, payload, self.attempt, now, self.deliveries, arguments)
            report = replace(report, revision=self._progress_revision, replaces=last)
            self._runtime.save_progress(report)

    async def aprogress(self, state: str = "PROGRESS", meta: Any = None) -> None:
        """`progress` for ``async def`` tasks, through a thread."""
        await in_thread(self.progress, state, meta)

    def emit(self, value: object) -> None:
        """Add a chunk to the job's output, for `Result.output`: ``ctx.emit("Hello")``.

        It never waits for the store. Chunks are stored in order within about 50 ms, and before a
        step is recorded or the run ends. A reader gets `UnstorableResult` for a chunk that cannot
        be stored. Raises `MessageTooLarge` beyond ``max_output_bytes`` for the job, `JobCancelled`
        if the lease is lost, and `ConfigError` if the store keeps no output.
        """
        self._emit(value, self.attempt)

    async def aemit(self, value: object) -> None:
        """`emit` for ``async def`` tasks."""
        self.emit(value)

    def _emit(self, value: object, attempt: int) -> None:
        if (output := self.run_output) is None:
            output = self._runtime.front_end.open_output(self, attempt)
            with _creating_output:  # another of the task's threads may have been faster
                output = self.run_output = self.run_output or output
        step = active_step.get()
        output.emit(value, None if step is None else step[1])

    def _flush_output(self) -> None:
        if self.run_output is not None and (failure := self.run_output.flush()):
            raise failure

    @explain_keywords
    def retry(
        self,
        reason: str = "",
        *,
        delay: Duration | None = None,
        error: BaseException | None = None,
    ) -> RetryJob:
        """End this attempt and retry the job: ``raise ctx.retry("rate limited")``.

        It raises `RetryJob` itself, so ``raise`` is optional. In a batch task it returns the
        exception, which can be one job's entry.

        ``delay`` overrides the policy's backoff, but ``max_attempts`` still applies. A
        task without a policy uses the default `Retry`. ``error`` is the cause: it is recorded in
        the history, passed to hooks, and becomes the job's failure after the last attempt.
        """
        signal = self._retry_signal(reason, delay, error)
        if self.is_batch:
            return signal
        raise signal

    def _retry_signal(
        self, reason: str, delay: Duration | None, error: BaseException | None
    ) -> RetryJob:
        token = active_context.set(self)  # the caller may be another thread, or the job's batch
        try:
            return RetryJob(reason, delay=delay, error=error)
        finally:
            active_context.reset(token)

    def cool_down(self, wait: Duration | datetime.datetime) -> ReleaseJob:
        """Hold back all jobs of this job's rate key, on all workers: ``raise ctx.cool_down(30)``.

        ``wait`` is seconds, a duration, a time, or the text of a ``Retry-After`` header. Without a
        rate key, the whole task waits. This job keeps its place and its attempt. As with `retry`,
        ``raise`` is optional except in a batch. Raises `ConfigError`.
        """
        seconds = wait_of(wait, self.clock.now())
        self._runtime.front_end.check_cool_down(self)
        token = active_context.set(self)
        try:
            signal = CoolDown("cool_down", delay=seconds)
        finally:
            active_context.reset(token)
        if self.is_batch:
            return signal
        raise signal

    def used(self, amount: float | None = None, /, **costs: float) -> None:
        """Report the true cost of this run, which replaces the estimate of ``Rate(cost=...)``.

        Several calls add up. A task with more than one cost names them, as in
        ``ctx.used(input_tokens=900, output_tokens=120)``. Raises `ConfigError`.
        """
        rules = self.app.tasks[self.task]._taskmq_spec.rules
        units = units_by_cost(self.task, () if rules is None else rules.costs, amount, costs)
        use = self.gate_use = self.gate_use or GateUse()
        for template, value in units.items():
            use.units[template] = use.units.get(template, 0.0) + value

    def publish(self, task: Task[..., Any], *args: Any, **kwargs: Any) -> Result[Any]:
        """Submit a job of another task, as part of this job's trace."""
        return task.call(*args, **kwargs).options(trace=dict(self.trace)).submit()

    def replace(self, work: Expandable | Call[Any] | Partial[Any]) -> Replacement:
        """Replace this job with a workflow or a call: ``return ctx.replace(workflow)``.

        The new jobs are stored atomically with this job's settlement. Their result becomes this
        job's result, and its dependents wait for it. If the replacement fails, this job is SKIPPED.
        Without ``return``, the job is replaced when the task returns.
        """
        if any(limit.hold for limit in self.envelope.limits):
            raise ConfigError(
                f"{self.task} has hold_on_dead_letter=True, and a replacement that fails could not "
                "hold its key: use ctx.run() in place of ctx.replace()"
            )
        workflow = self.envelope.workflow or self.id
        if isinstance(work, Partial):
            work = work.complete()
        if isinstance(work, Call):
            alone = replace(work, feeds=True, workflow=workflow, id=work.with_.id or new_id())
            calls, to = [alone], str(alone.id)
        else:
            expanded, to = work.expand(workflow)
            calls = list(expanded)
        # Their ids record which workflow node added them.
        ids = {
            str(call.id): child_id(self.id, str(call.id)) for call in calls if call.with_.id is None
        }
        others = [*added_ids(self.envelope), *(ids.get(one, one) for one in other_ends(calls, to))]
        calls = [self._continued_by(call, others) if call.id == to else call for call in calls]
        pending = self.begin_submit(_renamed(call, ids) for call in calls)
        replacement = Replacement(pending.calls, ids.get(to, to), pending=pending)
        self._note_ending(replacement)
        return replacement

    def _continued_by(self, call: Call[Any], others: list[str]) -> Call[Any]:
        """The job that takes this one's place also takes the signals that it has not consumed."""
        own = {REPLACES: self.id, **({ADDED: others} if others else {})}
        return call.options(headers={**(call.with_.headers or {}), **own})

    def extend(self, *calls: Call[Any], result: Any = None) -> Extension:
        """Add sibling jobs: ``return ctx.extend(visit.call(url), …, result=page)``.

        This job's dependents also wait for the new jobs, whose results are appended to the list
        that a dependent collects. Without ``return``, the calls of each ``extend`` are added when
        the task returns, and its return value is the result.
        """
        ids = sorted(new_id(self.clock.now()) for _ in calls)
        members = [
            replace(
                _without_dependency(call, self.id),  # it would wait for itself as a new job
                feeds=True,
                workflow=self.envelope.workflow,
                id=call.with_.id or child_id(self.id, job_id),
            )
            for call, job_id in zip(calls, ids, strict=True)
        ]
        pending = self.begin_submit(members)
        extension = Extension(pending.calls, result, pending)
        self._note_ending(extension)
        return extension

    def begin_submit(self, calls: Iterable[Call[Any]]) -> PendingSubmit:
        """Pass calls through routers and middleware now. They are stored with the job's outcome."""
        accepted = self._runtime.before_submit([self.with_trace(call) for call in calls])
        pending = self._runtime.middleware.pending(accepted)
        self.pending_submits += (pending,)
        return pending

    def end_submits(self) -> None:
        """Tell the middleware about the calls of `begin_submit` that the run has not used."""
        unused, self.pending_submits = self.pending_submits, ()
        for pending in unused:
            pending.refuse(TaskmqError(f"job {self.id} ended without adding these jobs"))

    def save_variables(self) -> None:
        """Keep the current context variables for `call_with_variables`."""
        self.variables = dict(copy_context())
        self.variables.pop(active_context, None)  # avoids a reference cycle

    def call_with_variables(self, hook: Callable[..., object], *args: object) -> None:
        """Call a hook as part of this job. The saved variables are set in the caller's context,
        not in a copy, because the hook may reset a token from before the task."""
        tokens = self._set_variables()
        try:
            hook(*args)
        finally:
            for token in tokens:
                token.var.reset(token)

    def _set_variables(self) -> list[Token[Any]]:
        """The first half of `call_with_variables`. The caller resets the tokens."""
        self.has_ended = True
        tokens: list[Token[Any]] = [active_context.set(self)]
        if saved := self.variables:
            tokens += [
                key.set(value) for key, value in saved.items() if key.get(saved) is not value
            ]
        return tokens

    def with_trace(self, call: Call[Any]) -> Call[Any]:
        """Add this job's trace to the call, unless the call has its own."""
        if call.with_.trace is not None or not self.trace:
            return call
        return call.options(trace=dict(self.trace))

    def __repr__(self) -> str:
        return f"<job {self.id} of {self.task}, attempt {self.attempt}, queue {self.queue}>"

    def heartbeat(self) -> bool:
        """Renew the lease now; return false if it is lost. The worker renews leases automatically,
        so this is needed only around code that holds the GIL for longer than the lease."""
        return self._extend is None or (self._extend(self.delivery) and not self.lease_lost)

    def check_cancelled(self) -> None:
        """Raise `JobCancelled` if the job was revoked, or the store has taken its lease away."""
        if self.is_reclaimed:
            raise JobCancelled(f"the lease of job {self.id} was lost: another worker may run it")
        if self.cancelled:
            raise JobCancelled(f"job {self.id} was cancelled")


def _without_dependency(call: Call[Any], job_id: str) -> Call[Any]:
    after = call.with_.after or ()
    return call.options(after=[one for one in after if one != job_id]) if job_id in after else call


def _renamed(call: Call[Any], ids: Mapping[str, str]) -> Call[Any]:
    """The call with its own id and its dependencies' ids mapped through ``ids``."""
    after = tuple(Dependency(ids.get(d.job, d.job), d.into, d.collect) for d in call.after)
    return replace(call, id=ids.get(str(call.id), call.id), after=after)


class CoroutineContext(TaskContext):
    """The context of an async task. ``on_cancel`` is called when ``cancelled`` becomes true, in the
    thread that sets it."""

    __slots__ = ("_cancelled", "on_cancel")

    _cancelled: bool
    on_cancel: Callable[[], None] | None
    """Unset until a callback is needed, which saves work for short jobs."""

    @property
    def cancelled(self) -> bool:
        return self._cancelled

    @cancelled.setter
    def cancelled(self, value: bool) -> None:
        turns = value and not self._cancelled
        self._cancelled = value
        if turns:
            call = getattr(self, "on_cancel", None)  # read once: it goes away when the task ends
            if call is not None:
                call()


class TaskLog:
    """Structured logging for a task: ``ctx.log.info("sending", to=to)``.

    Records go to the logger ``taskmq.task.<task name>``; the fields are in ``record.taskmq``.
    """

    def __init__(self, context: TaskContext) -> None:
        self._logger = logging.getLogger(f"taskmq.task.{context.task}")
        self.fields = {
            "job_id": context.id,
            "task": context.task,
            "attempt": context.attempt,
            "queue": context.queue,
            "worker": context.worker,
        }

    def debug(self, message: str, /, **fields: Any) -> None:
        self._log(logging.DEBUG, message, fields)

    def info(self, message: str, /, **fields: Any) -> None:
        self._log(logging.INFO, message, fields)

    def warning(self, message: str, /, **fields: Any) -> None:
        self._log(logging.WARNING, message, fields)

    def error(self, message: str, /, **fields: Any) -> None:
        self._log(logging.ERROR, message, fields)

    def exception(self, message: str, /, **fields: Any) -> None:
        """`error` with the traceback of the exception being handled."""
        self._log(logging.ERROR, message, fields, exc_info=True)

    def _log(
        self, level: int, message: str, fields: dict[str, Any], *, exc_info: bool = False
    ) -> None:
        if self._logger.isEnabledFor(level):
            self._logger.log(
                level,
                message,
                extra={"taskmq": {**self.fields, **fields}},
                exc_info=exc_info,
                stacklevel=3,
            )

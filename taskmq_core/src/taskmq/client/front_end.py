"""`FrontEnd`: the switches and hooks through which another API adapts the engine."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Literal, Protocol

from taskmq.base.celery.releases import Conf
from taskmq.call import Call
from taskmq.errors import ConfigError, SoftTimeLimit, StepError
from taskmq.jobs.envelope import Envelope
from taskmq.jobs.failures import describe
from taskmq.jobs.ids import is_stream_entry
from taskmq.jobs.limits import task_rate_limit
from taskmq.jobs.ordered_children import as_children
from taskmq.records import Dropped, Failure, JobRecord, Loss
from taskmq.states import TERMINAL, JobState
from taskmq.tasks.batching import batch_policy_of
from taskmq.tasks.context import TaskContext, current_task
from taskmq.tasks.middleware import Run
from taskmq.tasks.task import Task
from taskmq.transport import Delivery, Settlement
from taskmq.transport.output import output_of

from .capability_checks import check_stored_limits
from .extension_points import WORKFLOW_HANDLE
from .foreign_jobs import ForeignJobs
from .job_limits import stored_call
from .prepared_submit import PreparedSubmit
from .results.chain_result import ChainResult, WorkflowHandle
from .results.result import Result

if TYPE_CHECKING:
    from taskmq.app import App
    from taskmq.jobs.envelope import Envelope
    from taskmq.steps.journal import Journal
    from taskmq.tasks.run_output import RunOutput

__all__ = ["AfterCommit", "FrontEnd", "celery_jobs", "front_end_class_of"]

OUTPUT_TTL = 600.0

AfterCommit = Callable[[Callable[[], object]], None]
"""Has its argument called once the caller's transaction has committed."""


class EarlyOutcomes(Protocol):
    """See `taskmq.execution.outcome_publisher.OutcomePublisher`."""

    observers: list[Callable[[Task[..., Any], JobState], bool]]
    recorders: list[Callable[[Run, JobState], None]]

    def has_observers(self, task: Task[..., Any]) -> bool: ...
    def applies_to(self, task: Task[..., Any], envelope: Envelope) -> bool: ...
    def publish(self, run: Run, settlement: Settlement) -> None: ...
    def read(self, job_ids: Sequence[str]) -> list[JobRecord | None]: ...


class FrontEnd:
    """The behaviour of the native API. Celery's API and the integrations supply subclasses.

    An app names its subclass in ``_front_end_class``, and the engine reads ``runtime.front_end``.
    Assign there to change a switch of one app.

    >>> class Quiet(FrontEnd):
    ...     explains_mistakes = False
    >>> class QuietApp(App):
    ...     _front_end_class = Quiet
    """

    def __init__(self, app: App) -> None:
        self.app = app

    # -- settings and tasks ------------------------------------------------------------------

    resolves_endings = True
    """Whether a control signal, replacement or extension takes effect even if the task that has
    created it does not raise or return it."""

    explains_mistakes = True
    """Whether the app warns of mistakes in the use of the native API, and says why a wait timed
    out."""

    has_native_tasks = True
    """Whether SQL can submit the tasks, and ``on_failure`` is also called outside of attempts."""

    converts_plain_arguments = True
    """Whether ``"3"`` becomes 3 for an ``int`` parameter. Celery passes values unchanged."""

    runs_celery_bases = False
    """Whether a task's ``base=`` can be a Celery class, and ``celery=`` can hold any option."""

    celery_task_options: frozenset[str] = frozenset()
    """What ``celery=`` can hold otherwise."""

    def refresh_settings(self) -> None:
        """Apply changed settings before a submit."""

    def celery_settings(self) -> Conf | None:
        """The settings under Celery's names, if the app has them."""
        return None

    def request_of(self, task: Task[..., Any]) -> TaskContext:
        """The value of `Task.request`."""
        return current_task()

    def request_field(self, context: TaskContext, name: str) -> Callable[[], object] | None:
        """The function that reads an attribute which `TaskContext` lacks, if the app has it."""
        return None

    def on_bind(self, task: Task[..., Any]) -> None:
        """Called when a task is about to become this app's."""

    def on_unbind(self, task: Task[..., Any]) -> None:
        """Called when a task leaves this app."""

    def before_opening_store(self) -> None:
        """Called when the app is about to open its store. It may raise `ConfigError`."""

    def default_worker_queues(self) -> tuple[str, ...]:
        """The queues of a worker that is given none."""
        return self.app.queues()

    def foreign_jobs(self) -> ForeignJobs[Task[..., Any]] | None:
        """The runner of leftover Celery jobs. `App.load` asks if ``config.drain_celery`` is on."""
        return celery_jobs(self.app)

    def foreign_task(self, name: str) -> Task[..., Any] | None:
        """A stand-in through which schedules submit a task that no native worker runs."""
        return None

    # -- submitting --------------------------------------------------------------------------

    reuses_revoked_ids = True
    """Whether a call replaces a revoked job with its id."""

    def implicit_connection(self) -> object | None:
        """The connection whose transaction a submit joins without ``connection=``."""
        host = self.app._runtime.current_host()
        return host and host.implicit_connection()

    # -- running jobs ------------------------------------------------------------------------

    soft_limit_error: Callable[[str], Exception] = SoftTimeLimit
    """Builds the exception raised in a task that exceeds its ``timeout``."""

    interrupts_coroutines = True
    """Whether the asyncio pool cancels a task at its ``timeout``, on any revocation and when its
    lease is lost. If not, tasks enforce their own limits. They are cancelled only by ``terminate``,
    a shutdown and `kills_jobs_without_lease`, and the ``CancelledError`` holds the cause."""

    keeps_changed_arguments = False
    """Whether hooks and retries get the arguments as the task has changed them."""

    masks_logs = True
    """Whether the log records of jobs are masked."""

    waits_out_outages = True
    """Whether a job's store calls wait for an unreachable store."""

    eager_result_codec: str | None = None
    """In eager mode, the codec of every result, in place of the job's own."""

    outcome_publisher: EarlyOutcomes | None = None
    """If it is set, handles show a job's outcome before the hooks that follow its run."""

    awaits_sentry = True
    """Whether `Runtime.detect_sentry` still looks for Sentry. It is off if Sentry sees the jobs in
    another way."""

    report_endings: Callable[[Sequence[Settlement | Dropped]], None] | None = None
    """Set by the Sentry integration. A worker calls it with the settlements that the store has
    accepted, and with the jobs that the store has ended."""

    def limits_left_to_workers(self) -> tuple[float | None, float | None] | None:
        """The soft and the hard time limit, if workers apply them instead of the sender."""
        return None

    def announce_run(self, run: Run) -> None:
        """Called before the task's ``before_start``, if it has that hook."""

    def plain_result(self, result: object) -> object:
        """What to store in place of a return value that cannot be encoded, or ``None``."""
        return None

    def failure_of(self, error: BaseException, envelope: Envelope) -> Failure:
        """What the store keeps of an exception that a job has raised."""
        return describe(error)

    # -- the processes pool ------------------------------------------------------------------

    survives_fork_server = True
    """Whether the worker replaces a fork server that got SIGKILL. If not, it kills itself too."""

    kills_jobs_without_lease = False
    """Whether a job that has lost its lease, and so may run elsewhere, is killed."""

    pool_logger = "taskmq.pools"
    """The logger that says why a child is replaced."""

    restarts_fork_server = False
    """Whether the children that follow `Worker.restart_pool` are made from the worker as it is
    then. They also inherit any lock that one of its threads holds at that moment."""

    overlaps_children = True
    """Whether a child's replacement may start, with the same index, before that child exits."""

    hard_limit_grace = 0.0
    """Seconds between SIGTERM and SIGKILL at a ``hard_timeout``. With 0 there is no SIGTERM."""

    at_most_once_tasks: frozenset[str] = frozenset()
    """See `taskmq.transport.Reservation.at_most_once`. They are not prefetched, whatever the
    ``prefetch`` setting is."""

    kills_after_sigterm = True
    """Whether SIGKILL follows if `termination_signal` is SIGTERM and the job goes on."""

    waits_for_all_children = True
    """Whether a worker is ready only once every child is. Otherwise the first one is enough."""

    child_start_timeout: float | None = None
    """Seconds in which a child that is added or replaced must be ready, or it is killed."""

    child_factory: Callable[[], tuple[str, bytes | None]] | None = None
    """For an app that no module holds: returns a ``module:function`` and the argument from which
    that function rebuilds the app in a spawned child. With ``None``, the path names the app."""

    default_start_method: Callable[[], Literal["fork", "spawn"]] | None = None
    """Called when the processes pool starts, if ``Config.start_method`` is not set."""

    def termination_signal(self, delivery: Delivery) -> int | None:
        """The signal that a terminated job gets before its child is killed."""
        return None

    def hides_termination(self, task: Task[..., Any]) -> bool:
        """Whether a terminated job of this task calls no hook, not even ``after_return``."""
        return False

    def recover_outcome(self, context: TaskContext, cause: BaseException, since: float) -> object:
        """In the worker, after ``cause`` has ended a child's run that began at the epoch time
        ``since``: a value or an exception to settle the job with, or ``None``."""
        return None

    # -- steps and signals -------------------------------------------------------------------

    def stored_call(self, envelope: Envelope) -> Call[Any]:
        """The call of a job whose task the app has. Raises as decoding its arguments does."""
        return stored_call(self.app._runtime, self.app.tasks[envelope.task], envelope)

    def check_cool_down(self, context: TaskContext) -> None:
        """Raises `ConfigError` unless a store can hold back the job and the others of its key."""
        runtime, subject = context._runtime, f"{context.task} has called cool_down()"
        if runtime.capabilities is not None:
            check_stored_limits(subject, runtime.store_name, runtime.capabilities)
        if task_rate_limit(context.envelope.limits) is not None:
            return
        if not self.has_native_tasks:
            raise ConfigError(
                f"{subject}, which needs a rate key. Give the task one, as in "
                "taskmq={'rate_key': '{account}'}, or a rate_limit there"
            )
        if context.envelope.sent_at is not None or is_stream_entry(context.id, context.task):
            raise ConfigError(
                f"{subject}, but no store holds its stream entry or Celery message. Submit a "
                "task for the call, or use ctx.retry(delay=...)"
            )

    def open_journal(self, context: TaskContext) -> Journal:
        """The steps of a running job, when its task first uses one. It must not block."""
        from taskmq.steps.journal import Journal  # most tasks have no steps

        task = self.app.tasks.find(context.task)
        if task is not None and batch_policy_of(task) is not None:
            raise StepError(
                f"{task.name}: a batch task cannot use steps, since they belong to one job. "
                "Submit a task without @batch for this work"
            )
        return Journal(context)

    def open_output(self, context: TaskContext, attempt: int) -> RunOutput:
        """The output of a running job, when its task first emits. Raises `ConfigError`."""
        from taskmq.tasks.run_output import RunOutput  # most tasks emit nothing

        task = self.app.tasks.find(context.task)
        if task is not None and batch_policy_of(task) is not None:
            raise ConfigError(
                f"{task.name}: a batch task cannot emit, since output belongs to one job. Submit a "
                "task without @batch for this work"
            )
        if context.delivery.token != 0:
            output_of(context._runtime.transport)
        return RunOutput(context, attempt, self.min_output_ttl(context.envelope))

    def min_output_ttl(self, envelope: Envelope) -> float:
        """The least seconds for which a job with output is kept. One that is deleted as soon as it
        succeeds would take its last chunks from its readers."""
        return OUTPUT_TTL if envelope.result_ttl == 0 else 0.0

    def handle_state(self, value: object) -> list[Any] | None:
        """Plain data for `handle_from`, if a value is the handle of jobs in this store."""
        if isinstance(value, WorkflowHandle):
            app, *ids = value._stored_form()
            is_here = app is None or app.config.transport == self.app.config.transport
            return ["workflow", ids] if is_here else None
        if isinstance(value, Result) and value.app.config.transport == self.app.config.transport:
            workflow = [value.workflow] if isinstance(value, ChainResult) else []
            return ["job", value.id, value.created, *workflow]
        return None

    def handle_from(self, state: list[Any]) -> object:
        """The reverse of `handle_state`."""
        if state[0] == "workflow":
            return WORKFLOW_HANDLE[0](self.app, *state[1])
        _, job_id, created, *workflow = state
        if workflow:
            return ChainResult(self.app, job_id, workflow[0])
        return Result(self.app, job_id, created=created)

    def child_call(self, given: object) -> Call[Any] | None:
        """The call that an argument of `TaskContext.run` stands for, if it is one."""
        return given if isinstance(given, Call) else None

    def child_result_type(self, task: str) -> object:
        """The type that the result of a child with this task is converted to, if any."""
        found = self.app.tasks.find(task)
        return found and found._taskmq_spec.result_type

    def child_error(self, child_id: str, loss: Loss) -> BaseException | None:
        """What `TaskContext.run` raises for a child that did not succeed, unless it is the usual
        error."""
        return None

    def prepare_children(
        self, calls: Sequence[Call[Any]], parent: TaskContext | None = None
    ) -> Callable[[], object]:
        """Encode the jobs of `TaskContext.run`, and return the function that stores them."""
        submit = PreparedSubmit(self.app._runtime, calls)
        if parent is not None:
            submit.sealed = as_children(parent.envelope, submit.sealed, is_awaited=True)
        return submit.store

    def add_signal(self, job_id: str, document: str, data: bytes) -> bool:
        """Store an encoded signal and wake its job. False if the job is finished or unknown."""
        from taskmq.steps.continuations import wake_continuation

        return wake_continuation(self.app._runtime.job_store, job_id, {document: data})

    def has_finished(self, job_id: str, job: JobRecord | None) -> bool:
        """Whether it is too late for a signal. ``job`` is the record, if the store has one."""
        return job is not None and job.state in TERMINAL

    def signal_transaction(self) -> AfterCommit | None:
        """The open transaction that a signal follows without ``connection=``, if any."""
        host = self.app._runtime.current_host()
        return None if host is None else host.signal_transaction()


def front_end_class_of(kind: type[App]) -> type[FrontEnd]:
    """An app that inherits from several apps has the front ends of all, in the same order."""
    named = dict.fromkeys(
        filter(None, (vars(base).get("_front_end_class") for base in kind.__mro__))
    )
    bases = tuple(one for one in named if not any(one in other.__mro__[1:] for other in named))
    return bases[0] if len(bases) == 1 else type(f"{kind.__name__}FrontEnd", bases, {})


def celery_jobs(app: App) -> ForeignJobs[Task[..., Any]] | None:
    """Celery's jobs for ``app``; ``None``, with a warning, if the package is not installed."""
    from importlib.metadata import entry_points  # slow to import, and rarely needed

    try:
        provider = entry_points(group="taskmq.foreign_jobs")["celery"].load()
        jobs: ForeignJobs[Task[..., Any]] = provider(app)
    except (KeyError, ImportError) as error:
        logging.getLogger("taskmq.worker").warning(
            "drain_celery is set, but taskmq's celery package cannot be imported (%s). Celery "
            "messages stay in their queues: install the package, or remove the setting",
            error,
        )
        return None
    return jobs

"""`Call`: a task with its arguments and options, before it is submitted."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, ParamSpec, Protocol, TypeVar

import msgspec

from .base.name_advice import explain_attributes
from .jobs.envelope import Dependency, Envelope, PendingRules, RunIf
from .jobs.options import NO_OPTIONS, OPTION_NAMES, CallOptions, Options, When, instant
from .tasks.adoption import check_arguments

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from .client.results.result import Result
    from .jobs.limits import Capacity
    from .jobs.policy import TaskPolicy
    from .tasks.middleware import PendingSubmit
    from .tasks.task import Task

__all__ = [
    "NO_OPTIONS",
    "Call",
    "CallOptions",
    "Expandable",
    "Extension",
    "Options",
    "Partial",
    "Pattern",
    "Replacement",
    "TaskWithOptions",
    "When",
    "instant",
]

P = ParamSpec("P")
R = TypeVar("R")


class Expandable(Protocol):
    """A set of calls with one result, such as a workflow."""

    def expand(self, workflow: str) -> tuple[Sequence[Call[Any]], str]:
        """Return the calls, with ids, as members of ``workflow``, and the id of the result job."""


@dataclass(frozen=True, slots=True)
class Replacement:
    """Returned by a task (`TaskContext.replace`): its result is that of the job ``to``."""

    calls: tuple[Call[Any], ...]
    to: str
    is_retry: bool = False
    error_type: str = ""
    """See `taskmq.transport.Delegate`."""
    pending: PendingSubmit | None = None


@dataclass(frozen=True, slots=True)
class Extension:
    """Returned by a task (`TaskContext.extend`): ``result`` is its result, and its dependents also
    wait for ``calls``."""

    calls: tuple[Call[Any], ...]
    result: Any
    pending: PendingSubmit | None = None


class Pattern(NamedTuple):
    """The envelope fields shared by jobs of one task with the same options."""

    policy: TaskPolicy
    options: Options
    envelope: Envelope
    """The fields in `taskmq.jobs.envelope.OWN` are not set yet, apart from the option ``after``."""
    capacity: Capacity | None


@explain_attributes("call")
class Call(msgspec.Struct, Generic[R], frozen=True):
    """A task with arguments and options, ready to be submitted. Immutable.

    >>> send.call("a@b.com").options(queue="email", key="order-42").submit()
    """

    task: Task[..., R]
    args: tuple[Any, ...] = ()
    kwargs: Mapping[str, Any] = {}
    with_: Options = NO_OPTIONS
    after: tuple[Dependency, ...] = ()
    run_if: RunIf = "succeeded"
    workflow: str | None = None
    fail_fast: bool = False
    feeds: bool = False
    id: str | None = None
    """The job's id, if it must be known before submission."""
    pattern: Pattern | None = None
    """Precomputed envelope fields; see `Runtime.prepared`."""
    excluded: tuple[str, ...] = ()
    """The ids of jobs that a unique call must not be merged into."""
    scope_headers: tuple[str, ...] = ()
    """The headers that are part of the call's keys; see `taskmq.Middleware.scope_headers`."""
    unscoped_headers: Mapping[str, str] = {}
    """The headers that middleware without ``scope_headers`` has set, with the name of its class."""
    pending_rules: PendingRules | None = None
    """See `Envelope.pending_rules`."""
    is_from_json: bool = False
    """The arguments may lack their annotated types, which key templates need."""

    def options(self, **options: Unpack[CallOptions]) -> Call[R]:
        """A copy with these options changed. Raises `ConfigError` for an unknown one."""
        return msgspec.structs.replace(self, with_=self.with_.changed(options))

    def with_arguments(self, /, *args: Any, **kwargs: Any) -> Call[R]:
        """A copy with these arguments instead of its own."""
        return msgspec.structs.replace(self, args=args, kwargs=kwargs)

    def with_headers(self, headers: Mapping[str, Any]) -> Call[R]:
        """A copy with these headers added to its own."""
        return self.options(headers={**(self.with_.headers or {}), **headers})

    def submit(self, *, connection: object | None = None) -> Result[R]:
        """Store the job; see `taskmq.Task.submit`."""
        return self.task.submit_call(self, connection=connection)

    async def asubmit(self, *, connection: object | None = None) -> Result[R]:
        """`submit` for asyncio callers; see `taskmq.Task.asubmit`."""
        return await self.task._asubmit_call(self, connection)


@explain_attributes("call")
@dataclass(frozen=True)
class Partial(Generic[R]):
    """A call whose first argument may come from the step before it. Made by `Task.partial`."""

    call: Call[R]

    def options(self, **options: Unpack[CallOptions]) -> Partial[R]:
        """A copy with these options changed; see `Call.options`."""
        return Partial(self.call.options(**options))

    def complete(self, *first: Any) -> Call[R]:
        """The call with these arguments first. Raises ``TypeError`` if they do not fit."""
        args = (*first, *self.call.args)
        check_arguments(self.call.task, args, dict(self.call.kwargs))
        return msgspec.structs.replace(self.call, args=args)

    def submit(self, *, connection: object | None = None) -> Result[R]:
        """Store the job with the arguments that it has."""
        return self.complete().submit(connection=connection)

    async def asubmit(self, *, connection: object | None = None) -> Result[R]:
        """`submit` for asyncio callers."""
        return await self.complete().asubmit(connection=connection)


@explain_attributes("call")
class TaskWithOptions(Generic[P, R]):
    """A task and options for its jobs. Made by `Task.options`; it can be kept and used again.

    >>> send.options(queue="email", eta="5m").delay("a@b.com")

    All arguments of `delay` go to the task. To join a transaction, write
    ``.call(...).submit(connection=...)``.
    """

    __slots__ = ("_options", "_task")

    def __init__(self, task: Task[P, R], options: Options) -> None:
        self._task = task
        self._options = options

    def options(self, **options: Unpack[CallOptions]) -> TaskWithOptions[P, R]:
        """A copy with these options changed. Raises `ConfigError` for an unknown one."""
        return TaskWithOptions(self._task, self._options.changed(options))

    def call(self, *args: P.args, **kwargs: P.kwargs) -> Call[R]:
        """Build a `Call` with these options. Raises ``TypeError`` if the arguments do not match
        the signature."""
        call = self._task.call(*args, **kwargs)
        options = self._options
        if call.with_ is not NO_OPTIONS:  # The task's class overrides `call`, and sets some.
            values = {name: getattr(options, name) for name in OPTION_NAMES}
            options = call.with_.changed({k: v for k, v in values.items() if v is not None})
        return msgspec.structs.replace(call, with_=options)

    def delay(self, *args: P.args, **kwargs: P.kwargs) -> Result[R]:
        """Store a job with these options; see `taskmq.Task.submit` for what it raises."""
        return self.call(*args, **kwargs).submit()

    async def adelay(self, *args: P.args, **kwargs: P.kwargs) -> Result[R]:
        """`delay` for asyncio callers."""
        return await self.call(*args, **kwargs).asubmit()

    def __repr__(self) -> str:
        return f"<task {self._task.name} with options>"

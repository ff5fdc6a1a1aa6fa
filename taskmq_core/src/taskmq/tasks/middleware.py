"""Middleware: application code that runs around every submit and every run of a task."""

from __future__ import annotations

import logging
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    nullcontext,
)
from dataclasses import dataclass, field
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from taskmq.base.introspection.overrides import check_signatures
from taskmq.call import Call
from taskmq.errors import ConfigError
from taskmq.jobs.key_scopes import undeclared_headers
from taskmq.states import JobState

from .context import TaskContext

if TYPE_CHECKING:
    from .task import Task

__all__ = ["Middleware", "MiddlewareChain", "PendingSubmit", "Run"]

logger = logging.getLogger("taskmq.middleware")

SUBMIT_METHODS = ("before_submit", "after_submit", "on_submit_error")
RUN_METHODS = ("before_run", "around_run", "around_async_run", "after_run")
GRAPH_FIELDS = ("id", "after", "run_if", "workflow", "fail_fast", "feeds")
"""The fields of a `Call` that place it in a workflow. Middleware cannot change them."""


@dataclass(eq=False, slots=True)
class Run:
    """One attempt of a job. Middleware may change ``args``, ``kwargs`` and ``result``."""

    context: TaskContext
    task: Task[..., Any]
    args: list[Any]
    kwargs: dict[str, Any]
    result: Any = None
    error: BaseException | None = None
    """Set for `Middleware.after_run`: why the attempt failed or is retried."""
    killed: bool = False
    """The process of the task died or was killed. See `MiddlewareChain.recover_variables`."""
    data: dict[Any, Any] = field(default_factory=dict)
    """For values that middleware keeps from one of its methods to the next."""


class Middleware:
    """Base class of middleware. Override the methods that you need.

    One instance serves all jobs of a process, from several threads. The middleware that was added
    first is the outermost. Exceptions of ``after_…`` and ``on_…`` methods are logged and ignored.
    """

    scope_headers: Sequence[str] | None = None
    """The headers that keep jobs apart, such as ``["tenant"]``. They become part of idempotency,
    unique and dedup keys, and only jobs with equal values share a `taskmq.batch`. The middleware's
    other headers count for neither. If it is unset, a call with a key is refused once the
    middleware has set one of its headers, and batches ignore no header."""
    trace_headers: Sequence[str] = ()
    """The headers that do not keep jobs apart, such as a request id, among those that a Celery
    call or a ``before_task_publish`` handler sets. A call with a key is refused if it has another
    such header that is not in `scope_headers`. Those of common tracing libraries are known."""
    ignores_headers = False
    """Set it if nothing that the middleware sets up for a run depends on the job's headers. It then
    lets jobs with different headers share a `taskmq.batch`."""
    submits_without_blocking = False
    """Set it if the three submit methods never block. ``adelay`` can then call them on the event
    loop, and needs no thread."""

    _calls_handlers = False
    """Whether its headers are those of signal handlers, which have no `scope_headers`."""

    def before_submit(self, call: Call[Any]) -> Call[Any] | None:
        """Return a changed call, or ``None`` to keep it. Raise to refuse it and its whole batch."""
        return None

    def after_submit(self, call: Call[Any], job_id: str) -> None:
        """The job is stored."""

    def on_submit_error(self, call: Call[Any], error: BaseException) -> None:
        """A call that passed `before_submit` was refused later, or could not be stored."""

    def before_run(self, run: Run) -> None:
        """Called before the task, in its thread. An exception fails the attempt."""

    def around_run(self, run: Run) -> AbstractContextManager[Any]:
        """Return a context manager that is entered around the task, sync or async.

        It sees the task's exception. If it suppresses that, ``run.result`` is the job's result.
        """
        return nullcontext()

    def around_async_run(self, run: Run) -> AbstractAsyncContextManager[Any]:
        """Replaces `around_run` for ``async def`` tasks, if setup or teardown has to await."""
        return _as_async(self.around_run(run))

    def after_run(self, run: Run, state: JobState) -> None:
        """The attempt is over, and ``state`` is about to be stored."""

    def injects(self, task: Task[..., Any]) -> Collection[str]:
        """Return the parameters of ``task`` that `provide` supplies. Callers do not pass them.

        Called when a task is registered or middleware is added, not for each job.
        """
        return ()

    def provide(self, task: Task[..., Any], stack: ExitStack) -> Mapping[str, Any]:
        """Return one job's value for each parameter that `injects` named.

        Called inside all ``around_run`` methods and within the job's timeout. Push teardown onto
        ``stack``: it runs after every outcome, sees the task's exception and cannot suppress it.
        """
        raise NotImplementedError(f"{type(self).__name__} must define provide()")

    async def aprovide(self, task: Task[..., Any], stack: AsyncExitStack) -> Mapping[str, Any]:
        """Replaces `provide` for ``async def`` tasks, if setup or teardown has to await."""
        return self.provide(task, stack.enter_context(ExitStack()))


@asynccontextmanager
async def _as_async(manager: AbstractContextManager[Any]) -> AsyncIterator[None]:
    with manager:
        yield


class PendingSubmit:
    """Calls that have passed `Middleware.before_submit`. Only their first outcome is reported."""

    def __init__(self, chain: MiddlewareChain, calls: Sequence[Call[Any]]) -> None:
        self.calls = tuple(calls)
        self._chain = chain
        self._is_open = chain.wraps_submits

    def accept(self, job_ids: Iterable[str]) -> None:
        if self._is_open:
            self._is_open = False
            self._chain.after_submit(self.calls, job_ids)

    def refuse(self, error: BaseException) -> None:
        if self._is_open:
            self._is_open = False
            self._chain.on_submit_error(self.calls, error)


class MiddlewareChain:
    """The middleware of one app, in order.

    Callers skip the chain while ``wraps_submits`` or ``wraps_runs`` is false.
    """

    def __init__(self, middleware: Iterable[Middleware] = ()) -> None:
        self._members: tuple[Middleware, ...] = ()
        self.wraps_submits = False
        self.wraps_runs = False
        self.submits_may_block = False
        self.scope_headers: tuple[str, ...] = ()
        """The `Middleware.scope_headers` of all members."""
        self.trace_headers: frozenset[str] = frozenset()
        """The `Middleware.trace_headers` of all members."""
        for each in middleware:
            self.add(each)

    def __iter__(self) -> Iterator[Middleware]:
        return iter(self._members)

    @property
    def reads_headers(self) -> bool:
        """Whether what a run is wrapped in may depend on headers that no member has named."""
        setup = ("before_run", "around_run", "around_async_run")
        return any(_overrides(each, setup) for each in self._members if _is_unscoped(each))

    def add(self, middleware: Middleware) -> None:
        """Append the innermost middleware. Raises `ConfigError`."""
        given: object = middleware
        if not isinstance(given, Middleware):
            raise ConfigError(f"middleware must be an instance of taskmq.Middleware, got {given!r}")
        for name in (*SUBMIT_METHODS, *RUN_METHODS, "injects", "provide"):
            if iscoroutinefunction(getattr(middleware, name)):
                raise ConfigError(
                    f"{type(middleware).__name__}.{name} must not be a coroutine function; to "
                    "await, define around_async_run with @contextlib.asynccontextmanager, or "
                    "aprovide"
                )
        methods = (*SUBMIT_METHODS, *RUN_METHODS, "injects", "provide", "aprovide")
        check_signatures(middleware, Middleware, methods, type(middleware).__name__)
        lists = {
            "scope_headers": middleware.scope_headers,
            "trace_headers": middleware.trace_headers,
        }
        for attribute, names in lists.items():
            if names is not None and not _is_list_of_names(names):
                raise ConfigError(
                    f"{type(middleware).__name__}.{attribute} must be a list of header names, such "
                    f"as ['tenant'], got {names!r}"
                )
        self._set_members((*self._members, middleware))

    def prepend(self, middleware: Middleware) -> None:
        """Like `add`, but make it the outermost."""
        self.add(middleware)
        self._members = (middleware, *self._members[:-1])

    def remove(self, middleware: Middleware) -> None:
        """Remove a middleware, if it is in the chain."""
        self._set_members(tuple(each for each in self._members if each is not middleware))

    def _set_members(self, members: tuple[Middleware, ...]) -> None:
        self._members = members
        names = {name for each in members for name in each.scope_headers or ()}
        self.scope_headers = tuple(sorted(names))
        self.trace_headers = frozenset(name for each in members for name in each.trace_headers)
        self.wraps_submits = bool(names) or any(_overrides(m, SUBMIT_METHODS) for m in members)
        self.wraps_runs = any(_overrides(each, RUN_METHODS) for each in members)
        self.submits_may_block = any(map(_may_block, members))

    # -- submitting --------------------------------------------------------------------------

    def before_submit(
        self, calls: Sequence[Call[Any]], skipped: Collection[str] = ()
    ) -> list[Call[Any]]:
        """Return the calls to store. Follow it with `after_submit` or `on_submit_error`, unless it
        raises: a middleware has then refused a call, and the others have been notified.

        ``skipped`` names the members that `apply_scope` has applied already.
        """
        accepted: list[Call[Any]] = []
        for call in calls:
            for position, each in enumerate(self._members):
                try:
                    if not skipped or type(each).__qualname__ not in skipped:
                        call = _applied(each, call, self.trace_headers)
                except BaseException as error:
                    _notify(self._members[:position], "on_submit_error", call, error)
                    self.on_submit_error(accepted, error)
                    raise
            accepted.append(self.scoped(call) if self.scope_headers else call)
        return accepted

    def apply_scope(self, call: Call[Any]) -> tuple[Call[Any], tuple[str, ...]]:
        """For a call that is submitted later, in another context: apply only the members that set
        headers which may keep jobs apart. Return the call, and the names of these members."""
        names = []
        for each in self._members:
            if each.scope_headers or (_is_unscoped(each) and not each._calls_handlers):
                changed = _applied(each, call, self.trace_headers)
                if (changed.with_.headers or {}) != (call.with_.headers or {}):
                    call = changed
                    names.append(type(each).__qualname__)
        return call, tuple(names)

    def scoped(self, call: Call[Any]) -> Call[Any]:
        """The call with the `scope_headers`, so that sealing it scopes its keys."""
        return replace(call, scope_headers=self.scope_headers)

    def pending(self, calls: Sequence[Call[Any]]) -> PendingSubmit:
        """Track the calls that `before_submit` has returned."""
        return PendingSubmit(self, calls)

    def after_submit(self, calls: Sequence[Call[Any]], job_ids: Iterable[str]) -> None:
        """Report the ids of the stored calls."""
        for call, job_id in zip(calls, job_ids, strict=True):
            _notify(self._members, "after_submit", call, job_id)

    def on_submit_error(self, calls: Sequence[Call[Any]], error: BaseException) -> None:
        """Report that the calls were not stored."""
        for call in calls:
            _notify(self._members, "on_submit_error", call, error)

    # -- running -----------------------------------------------------------------------------

    def run(self, run: Run, body: Callable[..., Any]) -> Any:
        """Call ``body`` with the run's arguments inside all middleware; return the result."""
        with ExitStack() as stack:
            for each in self._members:
                each.before_run(run)
                stack.enter_context(each.around_run(run))
            try:
                run.result = body(*run.args, **run.kwargs)
            finally:
                run.context.save_variables()
        return run.result

    async def arun(self, run: Run, body: Callable[..., Awaitable[Any]]) -> Any:
        """`run` for an ``async def`` task."""
        async with AsyncExitStack() as stack:
            for each in self._members:
                each.before_run(run)
                await stack.enter_async_context(each.around_async_run(run))
            try:
                run.result = await body(*run.args, **run.kwargs)
            finally:
                run.context.save_variables()
        return run.result

    def around(self, run: Run, body: Callable[..., Any]) -> None:
        """`run` without ``before_run``, which a batch calls for each of its jobs."""
        with ExitStack() as stack:
            for each in self._members:
                stack.enter_context(each.around_run(run))
            try:
                run.result = body(*run.args, **run.kwargs)
            finally:
                run.context.save_variables()

    async def around_async(self, run: Run, body: Callable[..., Awaitable[Any]]) -> None:
        """`around` for an ``async def`` task."""
        async with AsyncExitStack() as stack:
            for each in self._members:
                await stack.enter_async_context(each.around_async_run(run))
            try:
                run.result = await body(*run.args, **run.kwargs)
            finally:
                run.context.save_variables()

    def recover_variables(self, run: Run, cause: BaseException) -> None:
        """Give the hooks of a killed run the context variables that died with its process.

        Middleware that also acts on submits sees the run again, as one that raises ``cause``.
        """
        traceback = cause.__traceback__
        try:
            with ExitStack() as stack:
                for each in self._members:
                    if _overrides(each, ("before_submit",)):
                        each.before_run(run)
                        stack.enter_context(each.around_run(run))
                        run.context.save_variables()
                raise cause
        except (Exception, type(cause)) as error:
            if error is not cause:
                logger.exception("middleware failed before the hooks of job %s", run.context.id)
        cause.__traceback__ = traceback

    def after_run(self, run: Run, state: JobState) -> None:
        """Report how the attempt ended. Set ``run.error`` first if it failed."""
        run.context.call_with_variables(_notify, self._members, "after_run", run, state)


def _is_unscoped(middleware: Middleware) -> bool:
    return middleware.scope_headers is None and not middleware.ignores_headers


def _is_list_of_names(value: object) -> bool:
    if isinstance(value, str) or not isinstance(value, Collection):
        return False
    return all(isinstance(name, str) for name in value)


def _may_block(middleware: Middleware) -> bool:
    return _overrides(middleware, SUBMIT_METHODS) and not middleware.submits_without_blocking


def _overrides(middleware: Middleware, methods: Sequence[str]) -> bool:
    return any(
        getattr(getattr(middleware, name), "__func__", None) is not getattr(Middleware, name)
        for name in methods
    )


def _applied(middleware: Middleware, call: Call[Any], trace_headers: Collection[str]) -> Call[Any]:
    """The call after one ``before_submit``."""
    changed = _changed(call, middleware.before_submit(call), middleware)
    before, after = call.with_.headers, changed.with_.headers
    unscoped = call.unscoped_headers
    if after and after is not before and _is_unscoped(middleware):
        added = {name: v for name, v in after.items() if v != (before or {}).get(name)}
        if middleware._calls_handlers:
            unscoped = {**undeclared_headers(added, trace_headers), **unscoped}
        else:
            unscoped = {**dict.fromkeys(added, type(middleware).__name__), **unscoped}
    if unscoped and unscoped is not changed.unscoped_headers:
        return replace(changed, unscoped_headers=unscoped)
    return changed


def _changed(call: Call[Any], returned: object, middleware: Middleware) -> Call[Any]:
    if returned is None:
        return call
    if not isinstance(returned, Call):
        name = type(middleware).__name__
        raise ConfigError(f"{name}.before_submit must return a Call or None, got {returned!r}")
    if call.workflow is None and call.id is None:
        return returned
    return replace(returned, **{name: getattr(call, name) for name in GRAPH_FIELDS})


def _notify(members: Sequence[Middleware], method: str, *args: Any) -> None:
    for each in reversed(members):
        try:
            getattr(each, method)(*args)
        except KeyboardInterrupt:
            raise
        except BaseException:
            logger.exception("%s.%s failed", type(each).__name__, method)

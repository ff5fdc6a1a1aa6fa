"""`CeleryMethods`: Celery's methods on the tasks of a converted app."""

from __future__ import annotations

import datetime
from collections.abc import Callable
from functools import cache, partial
from typing import TYPE_CHECKING, Any, cast

from taskmq import Task, TaskContext
from taskmq.errors import ConfigError
from taskmq.frontend.running import changed_envelope
from taskmq.jobs.retry import Retry

from . import direct_calls
from .async_result import AsyncResult, EagerResult, view_of
from .call_options import aware, native_options, refuse_unsupported
from .direct_calls import RetryRequested
from .exceptions import MaxRetriesExceededError
from .inline import apply_inline
from .request_fields import is_called_directly
from .retries import DEFAULTS
from .retries import Retry as CeleryRetry
from .signature import Args, Kwargs, Signature
from .task_ids import celery_submit
from .task_states import update_state
from .usage_warnings import warn_of_form

if TYPE_CHECKING:
    from .app import ConvertedApp

__all__ = ["CeleryMethods", "Computed", "add_celery_methods", "remove_celery_methods"]


class Computed:
    """Like a property, but an own attribute or a mock can hide it."""

    def __init__(self, read: Callable[[Any], Any]) -> None:
        self._read = read
        self.__doc__ = read.__doc__

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else self._read(instance)


class CeleryMethods(Task[..., Any]):
    """What every task of a `ConvertedApp` inherits, after its own base classes. Patch a method
    here to catch the calls of all tasks. Do not derive from this class."""

    MaxRetriesExceededError = MaxRetriesExceededError

    _empty_request: TaskContext | None = None
    """What `request` is outside of a job, once it has been read."""

    @property
    def _converted_app(self) -> ConvertedApp:
        return cast("ConvertedApp", self._app)

    # -- calling -----------------------------------------------------------------------------

    def delay(self, /, *args: Any, **kwargs: Any) -> Any:
        """`apply_async` without options."""
        return self.apply_async(args, kwargs)

    def apply_async(
        self, args: Args = None, kwargs: Kwargs = None, task_id: str | None = None, **options: Any
    ) -> AsyncResult:
        """Submit a job. Raises `ConfigError` for an option that has no counterpart."""
        warn_of_form("task.apply_async", self._app)
        call = self.call(*_positional(self, args), **(kwargs or {}))
        if options:
            call = call.options(**native_options(self._converted_app.conf, self.name, options))
        return view_of(celery_submit(call, task_id=task_id))

    def delay_on_commit(self, /, *args: Any, **kwargs: Any) -> None:
        """`delay`, once Django's transaction has committed."""
        warn_of_form("task.delay_on_commit", self._app)
        self._converted_app._on_commit(partial(self.delay, *args, **kwargs))

    def apply_async_on_commit(self, *args: Any, **options: Any) -> None:
        """`apply_async`, once Django's transaction has committed."""
        warn_of_form("task.apply_async_on_commit", self._app)
        refuse_unsupported(self.name, options)  # while the transaction can still roll back
        self._converted_app._on_commit(partial(self.apply_async, *args, **options))

    def apply(
        self,
        args: Args = None,
        kwargs: Kwargs = None,
        *,
        task_id: str | None = None,
        retries: int | None = None,
        throw: bool | None = None,
        headers: Kwargs = None,
        **options: Any,
    ) -> EagerResult:
        """Run the task in this thread, as `celery_apply` does."""
        warn_of_form("task.apply", self._app)
        refuse_unsupported(self.name, options)
        call = self.call(*_positional(self, args), **(kwargs or {}))
        call = call.options(id=str(task_id) if task_id else None, headers=headers)
        done = apply_inline(call, throw, retries or 0)
        return EagerResult(done.id, done.result, done.state, done.traceback, app=self._app)

    def AsyncResult(self, task_id: str, **options: Any) -> AsyncResult:  # noqa: N802  # Celery's name
        warn_of_form("task.AsyncResult", self._app)
        return AsyncResult(task_id, **{"app": self._app, **options})

    # -- signatures --------------------------------------------------------------------------

    def subtask(
        self,
        args: Args = None,
        kwargs: Kwargs = None,
        options: Kwargs = None,
        immutable: bool = False,
        **more: Any,
    ) -> Signature:
        """A call of this task that can be sent later, or be a step of a workflow."""
        warn_of_form("task.subtask", self._app)
        given = {**(options or {}), **more}
        return Signature(self, tuple(args or ()), dict(kwargs or {}), given, immutable)

    @Computed
    def signature(self) -> Any:
        """Another name for `subtask`."""
        return self.subtask

    def s(self, /, *args: Any, **kwargs: Any) -> Signature:
        warn_of_form("task.s", self._app)
        return Signature(self, args, kwargs, {})

    def si(self, /, *args: Any, **kwargs: Any) -> Signature:
        warn_of_form("task.si", self._app)
        return Signature(self, args, kwargs, {}, immutable=True)

    # -- inside a task -----------------------------------------------------------------------

    def retry(  # type: ignore[override]  # The policy is `task.policy.retry`.
        self,
        args: Args = None,
        kwargs: Kwargs = None,
        exc: BaseException | None = None,
        throw: bool = True,
        eta: datetime.datetime | None = None,
        countdown: float | None = None,
        max_retries: int | None = None,
        **options: Any,
    ) -> BaseException:
        """Run the job again. If no retry is left, raise ``exc`` or `MaxRetriesExceededError`.
        Raises `ConfigError` for options."""
        warn_of_form("task.retry", self._app)
        request = direct_calls.request_of(self)
        if is_called_directly(request):
            raise exc or RetryRequested(f"{self.name} asked for a retry in a direct call")
        for name, value in options.items():
            if value is not None:
                raise ConfigError(
                    f"{self.name}: retry({name}=...) is not supported, because a retry is the same "
                    "job. Remove it, or submit a new job"
                )
        if max_retries is None:
            own = request.envelope.max_attempts
            max_retries = self.max_retries if own is None else own - 1
        if max_retries is not None and request.attempt > max_retries:
            raise exc or MaxRetriesExceededError(f"Can't retry {self.name}[{request.id}]")
        if eta and not countdown:
            countdown = aware(eta).timestamp() - request.clock.now()
        delay = max(0, self.default_retry_delay if countdown is None else countdown)
        signal: BaseException = RetryRequested(f"{self.name} asked for a retry in {delay} s")
        if not direct_calls.is_empty(request):
            given = None if args is None else list(args), None if kwargs is None else dict(kwargs)
            changed = changed_envelope(self, request, *given)
            signal = CeleryRetry(delay=delay, error=exc, envelope=changed, unlimited=True)
        if throw:
            raise signal
        return signal

    def update_state(
        self, task_id: str | None = None, state: str | None = None, meta: Any = None, **_: Any
    ) -> None:
        """Report the progress of a running job. Raises `ConfigError` for any other ``task_id``."""
        warn_of_form("task.update_state", self._app)
        update_state(self, task_id, state, meta)

    def push_request(self, **fields: Any) -> None:
        """For tests: give direct calls a request with these fields, until `pop_request`."""
        warn_of_form("task.push_request", self._app)
        direct_calls.push_fields(self, fields)

    def pop_request(self) -> None:
        direct_calls.pop_request(self)

    # -- options -----------------------------------------------------------------------------

    @Computed
    def max_retries(self) -> int | None:
        attempts = _retry_policy(self).max_attempts
        return None if attempts is None else attempts - 1

    @Computed
    def default_retry_delay(self) -> float:
        """As in Celery, a backoff applies only to automatic retries."""
        policy = _retry_policy(self)
        return (policy if policy.backoff == "fixed" else DEFAULTS).base

    @Computed
    def ignore_result(self) -> bool:
        own = self.policy.store_result
        return bool(self._converted_app.conf.task_ignore_result) if own is None else not own

    @Computed
    def soft_time_limit(self) -> object:
        return self.policy.timeout

    @Computed
    def time_limit(self) -> object:
        return self.policy.hard_timeout


def _retry_policy(task: Task[..., Any]) -> Retry:
    return task.policy.retry or DEFAULTS


def _positional(task: Task[..., Any], args: Any) -> Any:
    if isinstance(args, str | bytes | dict) and args:  # They would be taken apart.
        raise TypeError(f"{task.name}: args must be a list or a tuple, got {type(args).__name__}")
    return args or ()


class _Outermost(Task[..., Any]):
    """Comes before a task's own classes."""

    def __init_subclass__(cls) -> None:
        """The project's own hook must not see a class that the project has not written."""

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        with direct_calls.calling(self, args, kwargs):
            return super().__call__(*args, **kwargs)

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, value)
        _follow_run(self, name)

    def __delattr__(self, name: str) -> None:
        super().__delattr__(name)
        _follow_run(self, name)


def _follow_run(task: Task[..., Any], name: str) -> None:
    """As in Celery, jobs and direct calls go through a ``run`` that a test has replaced."""
    if name == "run":
        task._taskmq_change(entry=None)


def add_celery_methods(task: Task[..., Any]) -> None:
    """Make a task inherit from `CeleryMethods`."""
    if isinstance(task, CeleryMethods):
        return
    _ = task._taskmq_spec  # It reads the declared options from the task's own classes.
    if not callable(task.retry):
        vars(task).pop("retry", None)
    kind: type = type(task)
    task.__class__ = _with_methods(kind)


def remove_celery_methods(task: Task[..., Any]) -> None:
    """Undo `add_celery_methods`."""
    if _Outermost in type(task).__bases__:
        task.__class__ = type(task).__bases__[1]
        vars(task).pop("_empty_request", None)
        if "retry" not in vars(task) and not callable(task.retry):
            vars(task)["retry"] = task.policy.retry


@cache
def _with_methods(kind: type[Task[..., Any]]) -> type[Task[..., Any]]:
    members: dict[str, Any] = {
        name: getattr(kind, name) for name in ("__module__", "__qualname__", "__doc__")
    }
    for name in vars(CeleryMethods).keys() - dir(Task):
        owner = next((each for each in kind.__mro__ if name in vars(each)), None)
        if owner in kind.__mro__[kind.__mro__.index(Task) :]:  # a mixin that follows `Task`
            members[name] = vars(owner)[name]
    if not callable(kind.retry):  # A policy in a base class must not hide the method.
        members["retry"] = Computed(lambda task: _bound(vars(CeleryMethods)["retry"], task))
    return type(kind.__name__, (_Outermost, kind, CeleryMethods), members)


def _bound(member: Any, task: Task[..., Any]) -> Any:
    """A function is bound as a method. A mock is not."""
    return member.__get__(task) if hasattr(type(member), "__get__") else member

"""Celery's methods on a native task, so that callers that are not converted yet keep working."""

from __future__ import annotations

from functools import cache
from types import MethodType
from typing import Any

from celery._state import get_current_app, note_task_options
from celery.app.task import Context
from celery.app.task import Task as CeleryTask
from taskmq import App, Task
from taskmq.frontend.tasks import HOOKS, POLICY, active_context, find_app

from .context import CeleryContext
from .counterpart import counterpart_of, name_in
from .results import CeleryResult

__all__ = ["CeleryMethods", "add_celery_methods"]

_set_class = vars(object)["__class__"].__set__
SHARED = frozenset({*POLICY, *HOOKS, "options", "run"})
"""Members of a native task that Celery's task, its base class or its options may have too."""


class _CeleryFirst:
    """Reads a member from the counterpart. The native task answers only for what it declares."""

    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, task: CeleryMethods | None, owner: type[CeleryMethods]) -> Any:
        name = self._name
        if task is None:
            return getattr(owner._native_class, name)
        if not task._is_hosted():
            return getattr(task, name)
        holder = task._holder_of(name)
        is_unset = name in POLICY and name not in task._taskmq_spec.declared_options
        if is_unset or hasattr(holder, name):
            return getattr(holder, name)
        own = task._native_values
        return own[name] if name in own else getattr(super(CeleryMethods, task), name)


class CeleryMethods(Task[..., Any]):
    """Mixed into a native task while a Celery app runs it.

    Celery's attributes (``apply_async``, ``retry``, ``max_retries``, ...) are read from its
    counterpart, and set there, so mocks work too. ``delay`` returns Celery's ``AsyncResult``;
    ``submit`` returns a native `taskmq.Result`.
    """

    _app: Any
    _native_class: type[Task[..., Any]]
    _native_values: dict[str, Any]
    """The task's own attributes that Celery's hide."""
    _forwarded: frozenset[str] = frozenset()
    """The attributes of the counterpart that have a copy in this task's ``__dict__``."""

    @property  # type: ignore[misc]  # `_set_class` changes the real class
    def __class__(self) -> type:
        """For ``isinstance(task, celery.Task)``. ``type(task)`` is still the native class."""
        base = self._taskmq_spec.celery_base
        kind: type = type(self._counterpart()) if self._has_counterpart() else base or CeleryTask
        return kind

    def __eq__(self, other: object) -> bool:
        """A signal's sender and ``current_task`` are the counterpart."""
        return other is self or vars(type(other)).get("native") is self

    __hash__ = object.__hash__

    @property
    def name(self) -> str:
        if not self._taskmq_spec.has_default_name:
            return vars(self).get("name") or self._native_class.name
        return name_in(self._celery_app(), self)

    @name.setter
    def name(self, value: str) -> None:
        vars(self)["name"] = value
        self._taskmq_change(has_default_name=False)

    @property
    def app(self) -> Any:
        return self._celery_app() if self._is_hosted() else self._app

    def _taskmq_app(self) -> App:
        app: App = self._celery_app().engine if self._is_hosted() else self._app
        return app

    @property
    def request(self) -> Any:
        """The context of the running job; outside of a job, an empty one, as in Celery."""
        counterpart, running = self._counterpart(), active_context.get()
        if isinstance(running, CeleryContext) and running.task == self.name:
            # The stack is empty if the worker runs the counterpart in another Celery app.
            latest = counterpart.request_stack.top
            if latest is None or latest is running.celery_request:
                return running
        if not isinstance(request := counterpart.request, Context):  # a test's mock
            return request
        return CeleryContext(self._taskmq_app(), counterpart, None)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return (self._counterpart() if self._is_hosted() else self)(*args, **kwargs)

    def delay(self, /, *args: Any, **kwargs: Any) -> Any:
        """Submit through the Celery app."""
        if not self._is_hosted():
            return self.delay(*args, **kwargs)
        app = self._taskmq_app()
        is_routed = app.routing.active or self.policy.router is not None
        if is_routed or app._runtime.middleware.wraps_submits:
            result = app.submit(self.call(*args, **kwargs))
            if isinstance(result, CeleryResult):
                return result.async_result
            return self._counterpart().AsyncResult(result.id)
        counterpart = self._counterpart()
        if "delay" in self._forwarded:  # That is this method again, or a spy that calls it.
            return type(counterpart).delay(counterpart, *args, **kwargs)
        return counterpart.delay(*args, **kwargs)

    def _taskmq_before_bind(self) -> None:
        """A native app takes the task, which is then an ordinary native task again."""
        vars(self).update(vars(self).pop("_native_values"))
        _set_class(self, self._native_class)
        self._taskmq_change(native_hooks=None)

    def __reduce__(self) -> str | tuple[Any, ...]:
        """By name, as Celery pickles a task, so that a process pool can call it."""
        reduced: tuple[Any, ...] = self._counterpart().__reduce__()
        return reduced

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") and not self._may_have_private(name):
            raise AttributeError(f"task {self.name!r} has no attribute {name!r}")
        return getattr(self._holder_of(name), name)

    def __setattr__(self, name: str, value: Any) -> None:
        if name == "__class__":
            _set_class(self, value)
        elif self._is_celerys(name):
            setattr(self._holder_of(name), name, value)
            # `mock.patch` restores an outer patch only if it finds that in the target's __dict__.
            # A task's own state is not copied there, because its base class may change it too.
            if callable(value) or hasattr(CeleryTask, name):
                vars(self)[name] = value
                self._forwarded |= {name}
            else:
                vars(self).pop(name, None)
        else:
            super().__setattr__(name, value)

    def __delattr__(self, name: str) -> None:
        if self._is_celerys(name):
            delattr(self._holder_of(name), name)
            vars(self).pop(name, None)
            self._forwarded -= {name}
        else:
            super().__delattr__(name)

    def _holder_of(self, name: str) -> Any:
        """A task's own state is on the counterpart that runs it, which may be another app's."""
        running = active_context.get()
        if isinstance(running, CeleryContext) and running.task == self.name:
            return self._counterpart() if hasattr(CeleryTask, name) else running.celery_task
        return self._counterpart()

    def _is_celerys(self, name: str) -> bool:
        if name in self._forwarded or name == "delay":
            return True
        if isinstance(vars(type(self)).get(name), _CeleryFirst):
            return True
        return not (
            name.startswith(("__", "_taskmq")) or name in vars(self) or hasattr(type(self), name)
        )

    def _may_have_private(self, name: str) -> bool:
        """Libraries probe for private names, which must not finalize the app."""
        if name.startswith(("__", "_taskmq", "_native")):
            return False
        base = self._taskmq_spec.celery_base or CeleryTask
        return name == "_orig_run" or hasattr(base, name) or self._has_counterpart()

    def _has_counterpart(self) -> bool:
        app = self._celery_app()
        return bool(app.finalized) or name_in(app, self) in app._tasks

    def _get_current_object(self) -> Any:
        """Celery's decorators return a proxy, which has this method."""
        return self._counterpart()

    def _is_hosted(self) -> bool:
        """False if a native app, created after the task, includes its module."""
        if self._app is None:
            find_app(self)
        return issubclass(type(self), CeleryMethods)

    def _celery_app(self) -> Any:
        if self._app is not None:
            return self._app.celery_app
        return get_current_app()

    def _counterpart(self) -> Any:
        return counterpart_of(self._celery_app(), self)


def add_celery_methods(task: Task[..., Any]) -> None:
    """Mix `CeleryMethods` into one task."""
    if isinstance(task, CeleryMethods):
        return
    spec, own = task._taskmq_spec, vars(task)
    note_task_options(spec.celery_options)
    task._taskmq_change(native_run=task.run, native_hooks=spec.hooks)
    shared = SHARED - spec.hooks
    own["_native_values"] = {name: own.pop(name) for name in shared if name in own}
    if (function := own.get("__wrapped__")) is not None:
        qualified = getattr(function, "__qualname__", task.name)
        own.update(__module__=function.__module__, __qualname__=qualified)
        if spec.is_bound:  # Celery's is a method then.
            own["_native_values"]["__wrapped__"] = function
            own["__wrapped__"] = MethodType(function, task)
    kind: type = type(task)
    _set_class(task, _mixed(kind, shared))
    task._taskmq_change()


@cache
def _mixed(kind: type, shared: frozenset[str]) -> type:
    attributes = {"_native_class": kind, "__module__": kind.__module__}
    members = {name: _CeleryFirst(name) for name in shared}
    return type(kind.__name__, (CeleryMethods, kind), attributes | members)

"""Create and register an app's tasks."""

from __future__ import annotations

import os
from collections import deque
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, cast

from kombu.utils.imports import symbol_by_name

from celery._state import _announce_app_finalized, _taskmq_options_seen
from celery.local import PromiseProxy, maybe_evaluate
from celery.utils.dispatch import Signal
from celery.utils.imports import gen_task_name
from taskmq.base.first_use import SetupLock, cached_property
from taskmq.base.introspection.signatures import annotations_of

from .annotations import prepare as prepare_annotations
from .autoretry import add_autoretry_behaviour
from .registry import TaskRegistry
from .task import Header

if TYPE_CHECKING:
    from celery._bridge.engine import Built

    from . import task as tasks_module
    from .base import Celery
    from .utils import Settings

__all__ = ("Declared",)


class Declared:
    """The task methods of `celery.app.base.Celery`."""

    conf: Settings
    autofinalize: bool
    finalized: bool
    registry_cls: Any = "celery.app.registry:TaskRegistry"
    task_cls: Any = "celery.app.task:Task"
    on_after_finalize: Signal
    subclass_with_self: Callable[..., type]
    _engine: Built | None
    _finalize_mutex: SetupLock
    _finalizing_pid: int | None = None
    _pending: deque[PromiseProxy]
    _tasks: TaskRegistry

    def _task_from_fun(
        self,
        fun: Callable[..., Any],
        name: str | None = None,
        base: Any = None,
        bind: bool = False,
        pydantic: bool = False,
        pydantic_strict: bool = False,
        pydantic_context: Any = None,
        pydantic_dump_kwargs: dict[str, Any] | None = None,
        **options: Any,
    ) -> tasks_module.Task:
        if not self.finalized and not self.autofinalize:
            raise RuntimeError("Contract breach: app not finalized")
        name = name or self.gen_task_name(fun.__name__, fun.__module__)
        if name in self._tasks:
            return self._tasks[name]  # type: ignore[no-any-return]  # the registry is untyped
        original = fun
        if pydantic:
            options["pydantic"] = True
            from .validation import pydantic_wrapper

            fun = pydantic_wrapper(
                cast("Celery", self),
                fun,
                name,
                pydantic_strict,
                pydantic_context,
                pydantic_dump_kwargs,
            )
            fun.__models__.bound_parameters = int(bind)  # type: ignore[attr-defined]  # set by pydantic_wrapper
        base = base or self.Task
        kind = type(
            fun.__name__,
            (base,),
            {
                "app": self,
                "name": name,
                "run": fun if bind else staticmethod(fun),
                "_decorated": True,
                "__doc__": fun.__doc__,
                "__module__": fun.__module__,
                "__annotations__": annotations_of(fun),
                "__wrapped__": fun if bind else staticmethod(fun),
                "__header__": self.type_checker(original, bound=bind),
                **options,
            },
        )
        task: tasks_module.Task = kind()
        # Set on the instance, because a class cannot have a property of that name.
        qualified_name = getattr(fun, "__qualname__", fun.__name__)
        task.__qualname__ = qualified_name  # type: ignore[attr-defined]  # like a function
        self._tasks.register(task)
        kind.bind(self)  # type: ignore[attr-defined]  # a class method of Task
        add_autoretry_behaviour(task, **options)
        return task

    def _pending_task(self, fun: Callable[..., Any], /, **options: Any) -> tasks_module.Task:
        """Create a task on its first use. Other threads wait until it is bound."""
        with self._finalize_mutex:
            return self._task_from_fun(fun, **options)

    def _has_taskmq_options(self, name: str, task: object) -> bool:
        """Whether the task of a call has ``taskmq={...}``, also if it is sent by name."""
        if task is None:
            if _taskmq_options_seen.is_set() and self.autofinalize:
                self.finalize()
            task = self._tasks.get(name)
        options = getattr(task, "taskmq", None)  # any object may be registered
        return bool(options) and isinstance(options, Mapping)

    def register_task(self, task: Any, **options: Any) -> Any:
        """Register a class-based task, given as an instance or a class, and return it."""
        if isinstance(task, type):
            task = task()
        if not task.name:
            task.name = self.gen_task_name(type(task).__name__, type(task).__module__)
        add_autoretry_behaviour(task, **options)
        self.tasks.register(task)
        task._app = self
        task.bind(self)
        return task

    def gen_task_name(self, name: str, module: str) -> str:
        """The default name of a task: ``module.name``."""
        return gen_task_name(cast("Celery", self), name, module)

    @property
    def tasks(self) -> TaskRegistry:
        """Every task, by name. Reading it finalizes the app."""
        self.finalize(auto=True)
        return self._tasks

    def finalize(self, auto: bool = False) -> None:
        """Create all tasks declared so far, including shared tasks."""
        if self.finalized and self._finalizing_pid is None and not self._finalize_mutex.is_held:
            return
        with self._finalize_mutex:
            # A process that was forked in the middle of this method has to repeat it.
            if self.finalized and self._finalizing_pid in (None, os.getpid()):
                return
            if auto and not self.autofinalize:
                raise RuntimeError("Contract breach: app not finalized")
            self._finalizing_pid, self.finalized = os.getpid(), True
            while self._pending:
                maybe_evaluate(self._pending.popleft())
            # Shared tasks come second, so that the app's own task keeps its name.
            _announce_app_finalized(self)  # type: ignore[arg-type]  # self is the whole app
            for task in list(self._tasks.values()):
                task.bind(self)
            self._finalizing_pid = None
            self.on_after_finalize.send(sender=self)

    @cached_property
    def Task(self) -> Any:  # noqa: N802  # Celery's name
        """Base of this app's tasks; may be assigned to."""
        return self.create_task_cls()

    def create_task_cls(self) -> type:
        """A task class bound to this app."""
        return self.subclass_with_self(
            self.task_cls, name="Task", attribute="_app", keep_reduce=True, abstract=True
        )

    @cached_property
    def annotations(self) -> list[Any]:
        return prepare_annotations(self.conf.task_annotations)

    def type_checker(self, fun: Callable[..., Any], bound: bool = False) -> Any:
        """For subclasses: build a task's ``__header__``, a function that raises ``TypeError`` for
        arguments that the task does not accept."""
        return Header(fun, bound=bound)

    def _registry(self, tasks: Any) -> TaskRegistry:
        """``tasks`` is a registry, or a mapping, class or name to make one from."""
        self.registry_cls = symbol_by_name(self.registry_cls)
        if isinstance(tasks, TaskRegistry):
            registry = tasks
        elif isinstance(tasks, Mapping):
            registry = self.registry_cls(tasks)
        else:
            registry = symbol_by_name(tasks or self.registry_cls)()
        registry.on_register = self._on_register
        return registry

    def _on_register(self, task: tasks_module.Task) -> None:
        if self._engine is not None:
            from celery._bridge.engine import register_task

            register_task(cast("Celery", self), task.name)

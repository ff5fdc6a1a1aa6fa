"""How an app gets its tasks: by decorator, one by one, or from modules."""

from __future__ import annotations

import pkgutil
from collections.abc import Callable, Coroutine
from types import ModuleType
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, TypeVar, cast, overload

from taskmq.base.imports import import_task_module
from taskmq.errors import ConfigError

from . import binding
from .decorators import BoundTaskDecorator, TaskDecorator, TaskOptions
from .function_tasks import TaskBase, apply_default_base, task_of
from .registry import Registry
from .retry_policies import resolve_retry
from .task import CoroutineTask, FunctionTask, Task
from .task_classes import apply_own_options, check_celery_options, check_methods

if TYPE_CHECKING:
    from typing_extensions import Unpack

    from taskmq.app import App

__all__ = ["TaskRegistration"]

P = ParamSpec("P")
R = TypeVar("R")
AnyTask = TypeVar("AnyTask", bound=Task[..., Any])


class TaskRegistration:
    """Base class of `taskmq.App`: the methods that add tasks."""

    tasks: Registry[Task[..., Any]]
    _adopts: bool
    _base: TaskBase | None

    @property
    def _app(self) -> App:
        return cast("App", self)

    @overload
    def task(self, function: Callable[P, Coroutine[Any, Any, R]], /) -> CoroutineTask[P, R]: ...

    @overload
    def task(self, function: Callable[P, R], /) -> FunctionTask[P, R]: ...

    @overload
    def task(
        self,
        *,
        bind: Literal[False] = False,
        name: str | None = None,
        base: TaskBase | None = None,
        **policy: Unpack[TaskOptions],
    ) -> TaskDecorator: ...

    @overload
    def task(
        self,
        *,
        bind: Literal[True],
        name: str | None = None,
        base: TaskBase | None = None,
        **policy: Unpack[TaskOptions],
    ) -> BoundTaskDecorator: ...

    # A base class can declare options of its own, so any name is accepted with one.
    @overload
    def task(
        self,
        *,
        bind: Literal[False] = False,
        name: str | None = None,
        base: TaskBase | None,
        **policy: Any,
    ) -> TaskDecorator: ...

    @overload
    def task(
        self, *, bind: Literal[True], name: str | None = None, base: TaskBase | None, **policy: Any
    ) -> BoundTaskDecorator: ...

    def task(
        self,
        function: Any = None,
        *,
        bind: bool = False,
        name: str | None = None,
        base: TaskBase | None = None,
        **policy: Any,
    ) -> Any:
        """Declare a task of this app: ``@app.task`` or ``@app.task(queue="email")``.

        ``name`` defaults to ``module.function``. With ``bind=True`` the function receives the task
        as its first argument. ``base`` is a `Task` subclass whose hooks, options and ``run`` apply
        to the function. The other keywords are the task options (`TaskPolicy`) and the hooks of
        `Task`. Raises `ConfigError` for an unknown option or a duplicate name.
        """

        def register(body: Callable[..., Any]) -> FunctionTask[..., Any]:
            kind = base or self._base
            made = task_of(body, name=name, options=policy, bind=bind, base=kind)
            return self.register(made)

        return register if function is None else register(function)

    @overload
    def register(self, task: type[AnyTask]) -> AnyTask: ...

    @overload
    def register(self, task: AnyTask) -> AnyTask: ...

    def register(self, task: Any) -> Any:
        """Add a task, or instantiate and add a `Task` subclass. Return the task."""
        made: Any = task() if isinstance(task, type) else task
        if not isinstance(made, Task):
            raise ConfigError(f"{task!r} is not a task: use @app.task or subclass taskmq.Task")
        if not hasattr(made, "policy"):
            raise ConfigError(f"{type(made).__name__}.__init__ must call super().__init__()")
        if binding.is_free_for(made, self._app):
            made._taskmq_before_bind()
            apply_own_options(made)
            check_methods(made)
            has_settings = not self._app._runtime.reads_settings_later
            resolve_retry(made, self._app._runtime.retry_policies, must_exist=has_settings)
            self.tasks.add(made)
            if self._adopts:
                apply_default_base(made, self._base)
        binding.bind(made, self._app)
        check_celery_options(made)
        return made

    def include(self, *modules: str | ModuleType) -> None:
        """Import modules and register every app-less ``@task`` in them.

        A task belongs to the first app that includes it. Raises `ConfigError` if a module does not
        exist; exceptions raised by the module propagate unchanged.
        """
        for named in modules:
            module = import_task_module(named) if isinstance(named, str) else named
            for value in list(vars(module).values()):
                if isinstance(value, Task) and binding.is_free_for(value, self._app):
                    self.register(value)

    def discover(self, package: str) -> None:
        """`include` a package and every module below it."""
        root = import_task_module(package)
        self.include(root)
        for found in pkgutil.walk_packages(getattr(root, "__path__", ()), f"{package}."):
            self.include(found.name)

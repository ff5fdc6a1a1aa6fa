"""Pass the app and the worker's settings to a child process."""

from __future__ import annotations

import ast
import importlib
import logging
import os
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from taskmq import logs
from taskmq.base.urls import without_passwords
from taskmq.client.runtime import Runtime
from taskmq.config import Config
from taskmq.errors import ConfigError
from taskmq.execution.unsuitable_tasks import NEEDS_PROCESSES, Refusal
from taskmq.hooks import WorkerHook, call_start_hooks, hooks_of
from taskmq.pools.child_programs import FIRST_IMPORTS, loading
from taskmq.tasks import adoption

from .wire import Hello

__all__ = ["ChildSettings", "hello_for", "load_settings", "spec_of"]

AT_IMPORT = "when a module is imported, or use start_method='fork'"
NOT_IMPORTABLE = (
    "a child process cannot import the app: assign it to a variable of a module, or of a script "
    "that has `if __name__ == '__main__'`, or use start_method='fork'"
)


@dataclass(frozen=True, slots=True)
class ChildSettings:
    """The settings that all children of a worker share."""

    runtime: Runtime
    config: Config
    worker: str
    hooks: Sequence[WorkerHook]
    events: bool
    """Whether the parent has an event sink."""
    shared: bool
    """Whether a child may open the store."""
    has_final_timeouts: bool
    """Whether an attempt fails that has caught its ``timeout``."""
    missing_tasks: Mapping[str, Refusal] = field(default_factory=dict)
    """The worker's tasks that this process lacks."""

    def before_fork(self) -> None:
        """Raises `ConfigError`."""
        call_start_hooks(self.hooks, "before_fork", self.runtime.app)


def spec_of(app: object, skip: Collection[str] = ()) -> str:
    """Return the ``module:attribute`` from which another process can import the app.

    The app does not know its own location, so the imported modules are searched. Raises
    `ConfigError` if none contains it.
    """
    for name, attribute in _variables_of(app):
        if name not in skip:
            return f"{_importable(name)}:{attribute}"
    raise ConfigError(NOT_IMPORTABLE)


def _variables_of(app: object) -> Iterator[tuple[str, str]]:
    """The modules and names that hold the app, in the order in which their imports have ended."""
    main = sys.modules["__main__"]  # multiprocessing lists it a second time, as __mp_main__
    others = [each for each in sys.modules.copy().items() if each[1] not in (main, adoption)]
    for name, module in (*others, ("__main__", main)):
        for attribute, value in list(getattr(module, "__dict__", {}).items()):
            if value is app:
                yield name, attribute


def _has_main_guard() -> bool:
    """Whether the main script is a module that tests ``__name__``, and so expects an import."""
    file = getattr(sys.modules["__main__"], "__file__", "")
    if not file.endswith(".py") or not Path(file).is_file():
        return False
    tests = [each.test for each in ast.parse(Path(file).read_bytes()).body if type(each) is ast.If]
    return any("__name__" in ast.unparse(test) for test in tests)


def _find_app(runtime: Runtime) -> tuple[str, list[str]]:
    """The app's path, and all modules that may have set it up, outermost first. A script without
    a guard is left out, because importing it would repeat its work."""
    objects = [each for hook in runtime.hooks for each in hook.child_objects()]
    modules = [name for each in (*objects, runtime.app) for name, _ in _variables_of(each)]
    skip = ["__main__"] if "__main__" in modules and not _has_main_guard() else []
    imports = [_importable(name) for name in reversed(modules) if name not in skip]
    return spec_of(runtime.app, skip), imports


def _parts_of(runtime: Runtime) -> list[str]:
    """A job that ran without one of these could succeed with a wrong result."""
    hooks = [each for each in runtime.hooks if _prepares_children(type(each))]
    kinds = [type(each) for each in (*runtime.middleware, *hooks)]
    # The worker adds some of taskmq's own middleware itself.
    parts = [each.__qualname__ for each in kinds if not each.__module__.startswith("taskmq.")]
    if type(url := runtime.config.transport) is str:  # not a transport object
        parts.append(f"the store {without_passwords(url).partition('?')[0]}")
    return parts


def _prepares_children(hook: type[WorkerHook]) -> bool:
    return (hook.on_child_start, hook.lifespan) != (WorkerHook.on_child_start, WorkerHook.lifespan)


def _importable(name: str) -> str:
    main = sys.modules["__main__"]
    if sys.modules[name] is not main:
        return name
    if getattr(sys, "frozen", False):
        raise ConfigError(
            "a new process cannot import the main script of a frozen program: create the app in "
            "a module of its own, or use the start method 'fork'"
        )
    spec, file = getattr(main, "__spec__", None), getattr(main, "__file__", None)
    return spec.name if spec else Path(file).stem if file else name


def hello_for(settings: ChildSettings) -> Hello:
    """Build the first message for a new process. Raises `ConfigError`."""
    runtime, argument, imports = settings.runtime, None, list[str]()
    if (factory := runtime.front_end.child_factory) is not None:
        spec, argument = factory()
    else:
        spec, imports = _find_app(runtime)
    tasks = runtime.tasks if runtime.front_end.has_native_tasks else ()
    return Hello(
        spec=spec,
        factory_argument=argument,
        path=list(sys.path),
        # Classes and functions cannot be sent; the child's app has the retry policies.
        config=settings.config.replace(transport=str(settings.config.transport), retry_policies={}),
        worker=settings.worker,
        log_level=logging.getLogger("taskmq").getEffectiveLevel(),
        log_file=logs.LogFile.current.template if logs.LogFile.current else None,
        events=settings.events,
        shared=settings.shared,
        has_final_timeouts=settings.has_final_timeouts,
        imports=[*FIRST_IMPORTS, *imports],
        argv=sys.argv,
        tasks={task.name: adoption.module_of(task) for task in tasks},
        parts=_parts_of(runtime) if tasks else [],
    )


def _load_app(hello: Hello) -> Runtime:
    for name in hello.imports:
        importlib.import_module(name)
    module, _, attribute = hello.spec.partition(":")
    app = getattr(importlib.import_module(module), attribute)
    if hello.factory_argument is not None:
        app = app(hello.factory_argument)
    runtime: Runtime = app._runtime
    runtime.plugins.load(*hello.config.plugins)
    if "otel" in (hello.config.events, runtime.config.events):  # --events may have changed it
        runtime.write_events(hello.config.events)
    app.load()
    for task, module in hello.tasks.items():  # the worker may have imported it in another way
        if runtime.tasks.find(task) is None:
            with suppress(ModuleNotFoundError):
                importlib.import_module(module)
    return runtime


def load_settings(hello: Hello) -> ChildSettings:
    """Import the app in a new process and rebuild the settings. Import errors propagate."""
    sys.path[:], sys.argv[:] = hello.path, hello.argv
    os.environb.update(hello.environment)
    loading.set()
    runtime = _load_app(hello)
    loading.clear()
    app = runtime.app
    if hello.parts and (lacking := set(hello.parts).difference(_parts_of(runtime))):
        raise ConfigError(f"the app that a child imports lacks {min(lacking)}: add it {AT_IMPORT}")
    if runtime.front_end.has_native_tasks:  # Celery's factory sets up logging itself
        log_format = hello.config.log_format
        file = logs.LogFile(hello.log_file, lambda: runtime.child_index) if hello.log_file else None
        logs.configure(
            hello.log_level, format=log_format, stream=sys.stderr, hooks=hooks_of(app), file=file
        )
    return ChildSettings(
        runtime=runtime,
        config=hello.config,
        worker=hello.worker,
        hooks=hooks_of(app),
        events=hello.events,
        shared=hello.shared,
        has_final_timeouts=hello.has_final_timeouts,
        missing_tasks={
            task: Refusal(NEEDS_PROCESSES, f"a child lacks task {task!r}: define it {AT_IMPORT}")
            for task in hello.tasks
            if runtime.tasks.find(task) is None
        },
    )

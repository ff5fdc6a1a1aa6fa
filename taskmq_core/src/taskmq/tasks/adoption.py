"""Find an app for tasks that were made by the app-less ``@task`` and that no app includes.

An app made with ``adopt=True`` takes them. A front end such as the ``celery`` package runs them
without owning them, so an app can still include them later.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any
from weakref import WeakValueDictionary

from .binding import bind, unbind

if TYPE_CHECKING:
    from taskmq.app import App

    from .task import Task

__all__ = [
    "INCLUDED",
    "adopter",
    "announce",
    "check_arguments",
    "find_app",
    "module_of",
    "set_adopter",
    "unowned",
]

INCLUDED: WeakValueDictionary[str, App] = WeakValueDictionary()
"""The first app that named each module in ``include=``."""
FRONT_END = "celery._state"
"""If the program has imported this module, its ``adopt_native_task`` is called for each new
task."""

_tasks: WeakValueDictionary[int, Task[..., Any]] = WeakValueDictionary()
_adopter: App | None = None


def announce(task: Task[..., Any], *, needs_front_end: bool = False) -> None:
    """Record a new app-less task. With ``needs_front_end`` it is a shared task of Celery at once,
    and uses Celery's default app until the program creates one."""
    _tasks[id(task)] = task
    if module_of(task) in INCLUDED:
        return
    if _adopter is not None:
        _adopt(_adopter, task)
        return
    if needs_front_end:
        _load_front_end()
    if adopt := getattr(sys.modules.get(FRONT_END), "adopt_native_task", None):
        adopt(task, needs_front_end)


def unowned() -> list[Task[..., Any]]:
    """The app-less tasks that no app has registered or named in ``include=``, oldest first."""
    tasks = list(_tasks.values())
    return [task for task in tasks if task._app is None and module_of(task) not in INCLUDED]


def adopter() -> App | None:
    """The app that takes app-less tasks, if there is one."""
    return _adopter


def set_adopter(app: App) -> None:
    """Give ``app`` every unowned task, now and from now on, and those of the previous adopter."""
    global _adopter
    previous, _adopter = _adopter, app
    for task in list(_tasks.values()):
        if task._app is not None and task.app is previous:
            unbind(task)
            _adopt(app, task)
    for task in unowned():
        _adopt(app, task)


def find_app(task: Task[..., Any]) -> None:
    """Register a task with the app that named its module in ``include=``, if there is one."""
    module = module_of(task)
    app = INCLUDED.get(module)
    if app is not None:
        app.include(module)
        if task._app is None and app is _adopter:  # not at the module's top level
            _adopt(app, task)


def check_arguments(task: Task[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> None:
    """Raises ``TypeError`` if the task cannot be called like this. A task without an app looks for
    it first, because its middleware may inject parameters."""
    if task._app is None and not task._taskmq_spec.fits(args, kwargs):
        find_app(task)
    task._taskmq_spec.check(args, kwargs)


def _load_front_end() -> None:
    """If it is not installed, the app that takes the task says what is missing."""
    if FRONT_END not in sys.modules:
        from importlib.metadata import entry_points  # slow to import, and rarely needed

        for each in entry_points(group="taskmq.foreign_jobs", name="shared_tasks"):
            each.load()


def _adopt(app: App, task: Task[..., Any]) -> None:
    known = app.tasks.find(task.name)
    if known is not None and known is not task:  # A module was imported twice; the first task runs.
        bind(task, app)
    else:
        app.register(task)


def module_of(task: Task[..., Any]) -> str:
    module: str = getattr(task, "__wrapped__", type(task)).__module__
    return module

"""Track the current app and the current task.

Each thread has its own current app. A thread that never set one uses the default app, or else the
app most recently made current in any thread. A web server's threads therefore publish to the
application's broker, not to Celery's fallback on localhost. Use `celery.current_app` and
`celery.current_task` rather than this module.
"""

from __future__ import annotations

import os
import sys
import threading
import weakref
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from taskmq.base.first_use import SetupLock

from . import _providers
from .local import Proxy
from .utils.task_stacks import TaskStack

if TYPE_CHECKING:
    from .app.base import Celery
    from .app.task import Task

__all__ = (
    "connect_on_app_finalize",
    "current_app",
    "current_task",
    "get_current_app",
    "get_current_task",
    "get_current_worker_task",
    "set_default_app",
)


class _TLS(threading.local):
    current_app: Celery | None = None


class _Helper(threading.local):
    acts_for: int | None = None


_tls = _TLS()
_helper = _Helper()
_task_stack = TaskStack()
default_app: Celery | None = None
_fallback_app: Celery | None = None
_fallback_lock = SetupLock()
_last_current: weakref.ReferenceType[Celery] | None = None

_apps: weakref.WeakSet[Celery] = weakref.WeakSet()
_on_app_finalizers: set[Callable[[Celery], Any]] = set()
_on_native_task: list[Callable[[Any], None]] = []

native_declaration: ContextVar[tuple[Celery, Callable[..., Any]] | None] = ContextVar(
    "native_declaration", default=None
)
"""While ``app.engine.task`` calls an app's own ``task()``: what replaces Celery's method."""

_task_join_will_block = threading.local()
"""A per-thread override for `task_join_will_block`."""


def act_for(thread: int) -> None:
    """Make this thread a helper of another, whose ``rpc://`` reply queue it then uses."""
    _helper.acts_for = thread


def thread_id() -> int:
    """The id of this thread, or of the thread that it acts for."""
    return _helper.acts_for or threading.get_ident()


def set_default_app(app: Celery | None) -> None:
    """Make ``app`` the default for threads without a current app."""
    global default_app  # process-wide state
    default_app = app


def get_current_app() -> Celery:
    """The app of this thread, else the default app, else the last current one, else a new one."""
    app = _tls.current_app or default_app or (_last_current() if _last_current else None)
    if app is not None and app is not _fallback_app:
        return app
    return _app_of_converted_project() or app or _create_fallback_app()


def known_settings() -> Mapping[str, Any]:
    """The current app's settings as far as they are read. This creates no app and imports no
    settings, so a settings module may call it."""
    app = _tls.current_app or default_app
    if app is None:
        return {}
    settings: Mapping[str, Any] = app.conf if app.conf.is_loaded else app.conf._changes
    return settings


def _app_of_converted_project() -> Celery | None:
    """Libraries' tasks keep the project's broker after its own app has become a native one."""
    if "taskmq.compat.app" not in sys.modules:
        return None
    from celery._bridge.native.project_app import current_celery_app  # loads the engine

    return current_celery_app()


def _create_fallback_app() -> Celery:
    global _fallback_app  # process-wide state
    app_class = _providers.app_class()
    with _fallback_lock:
        if default_app is not None:  # another thread was first
            return default_app
        _fallback_app = app_class(
            "default",
            fixups=[],
            set_as_current=False,
            loader=os.environ.get("CELERY_LOADER") or "default",
        )
        set_default_app(_fallback_app)
        return _fallback_app


_get_current_app = get_current_app


def _set_current_app(app: Celery | None) -> None:
    global _last_current  # process-wide state
    _tls.current_app = app
    _last_current = None if app is None else weakref.ref(app)


def get_current_task() -> Task | None:
    """The task that runs in this thread, or ``None``."""
    task: Task | None = _task_stack.top
    return task


def get_current_worker_task() -> Task | None:
    """The task that the worker started in this thread, ignoring tasks called directly from it."""
    for task in reversed(_task_stack.stack):
        if not task.request.called_directly:
            found: Task = task
            return found
    return None


current_app: Any = Proxy(get_current_app)
current_task: Any = Proxy(get_current_task)


def app_or_default(app: Celery | None = None) -> Celery:
    """``app``, or the current one."""
    return get_current_app() if app is None else app


def connect_on_app_finalize(callback: Callable[[Celery], Any]) -> Callable[[Celery], Any]:
    """Call ``callback(app)`` for every app that is finalized from now on."""
    _on_app_finalizers.add(callback)
    return callback


def _announce_app_finalized(app: Celery) -> None:
    for callback in list(_on_app_finalizers):
        callback(app)


def _register_app(app: Celery) -> None:
    _apps.add(app)
    if (adoption := sys.modules.get("taskmq.tasks.adoption")) is not None:
        for task in adoption.unowned():
            adopt_native_task(task)


def adopt_native_task(task: Any, is_forced: bool = False) -> None:
    """Called by the engine for each app-less ``@taskmq.task``: it is shared by all Celery apps.
    Without an app it stays native, unless it ``is_forced``."""
    if is_forced:
        _providers.app_class()  # Its module connects the callback.
    if _apps or is_forced:
        for callback in _on_native_task:
            callback(task)


def _connect_on_native_task(callback: Callable[[Any], None]) -> None:
    _on_native_task.append(callback)


def _deregister_app(app: Celery) -> None:
    _apps.discard(app)


def _get_active_apps() -> weakref.WeakSet[Celery]:
    return _apps


def _set_task_join_will_block(blocks: bool | None) -> None:
    """Override `task_join_will_block` for this thread; ``None`` removes the override."""
    _task_join_will_block.value = blocks


def task_join_will_block() -> bool:
    """Whether this thread runs a worker's task, so that waiting for another could deadlock."""
    override: bool | None = getattr(_task_join_will_block, "value", None)
    if override is not None:
        return override
    task = get_current_worker_task() if _task_stack.stack else None
    return task is not None and not (task.request.is_eager or task.app._is_green_worker)


def enable_trace() -> None:
    """Do nothing: lookups of the current app are not traced. Kept for compatibility."""


disable_trace = enable_trace


_taskmq_options_seen = threading.Event()
"""Set once a task was declared with ``taskmq={...}``, though it may not be registered yet."""


def note_task_options(options: Mapping[str, Any]) -> None:
    """Record the options of a task decorator."""
    if options.get("taskmq"):
        _taskmq_options_seen.set()

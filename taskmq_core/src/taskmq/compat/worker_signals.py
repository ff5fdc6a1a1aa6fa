"""Celery's signals for logging setup and for the lifecycle of workers and schedulers.

As in Celery, a handler belongs to its process and not to an app, so a module can connect one before
the app exists. Arguments that have no native value, such as ``sender``, are ``None``.

>>> @worker_ready.connect
... def announce(**kwargs): ...
>>> worker_ready.disconnect(announce)
True
"""

from __future__ import annotations

import logging
import os
import sys
import weakref
from collections.abc import Callable, Hashable
from functools import partial
from types import MethodType
from typing import TYPE_CHECKING, Any, TypeVar, overload

from taskmq import App
from taskmq.base.log_file import for_process
from taskmq.frontend.logs import LogFile
from taskmq.frontend.tasks import LOAD_HOOKS
from taskmq.hooks import PROCESS_HOOKS, WorkerHook

from .task_logging import TASK_LOGGER

if TYPE_CHECKING:
    from taskmq.frontend.workers import Worker, WorkerReport

__all__ = [
    "Signal",
    "after_setup_logger",
    "after_setup_task_logger",
    "beat_embedded_init",
    "beat_init",
    "celeryd_after_setup",
    "celeryd_init",
    "import_modules",
    "setup_logging",
    "worker_before_create_process",
    "worker_init",
    "worker_process_init",
    "worker_process_shutdown",
    "worker_ready",
    "worker_shutdown",
    "worker_shutting_down",
]

logger = logging.getLogger("taskmq.worker")

Handler = TypeVar("Handler", bound=Callable[..., Any])
PREFIX = "[%(asctime)s: %(levelname)s/%(processName)s]"
LOG_FORMAT = f"{PREFIX} %(message)s"
TASK_LOG_FORMAT = f"{PREFIX} %(task_name)s[%(task_id)s]: %(message)s"


class Signal:
    """The handlers of one signal, in the order in which they were connected."""

    def __init__(self, name: str, *unavailable: str) -> None:
        self.name = name
        self._references: dict[Hashable, Callable[[], Callable[..., Any] | None]] = {}
        self._unavailable = dict.fromkeys(("sender", *unavailable))

    @property
    def handlers(self) -> list[Callable[..., Any]]:
        """The handlers that still exist."""
        found = (reference() for reference in list(self._references.values()))
        return [each for each in found if each is not None]

    @overload
    def connect(
        self, receiver: Handler, *, weak: bool = ..., dispatch_uid: Hashable = ...
    ) -> Handler: ...

    @overload
    def connect(
        self, *, weak: bool = ..., dispatch_uid: Hashable = ...
    ) -> Callable[[Handler], Handler]: ...

    def connect(
        self, receiver: Any = None, *, weak: bool = True, dispatch_uid: Hashable = None
    ) -> Any:
        """Add a handler, once. It is also a decorator. As in Celery, a handler that nothing else
        refers to is forgotten, unless ``weak`` is false."""
        if receiver is None:
            return partial(self.connect, weak=weak, dispatch_uid=dispatch_uid)
        if _HOOK not in PROCESS_HOOKS:
            PROCESS_HOOKS.append(_HOOK)
        key = _key(receiver, dispatch_uid)
        if key not in self._references or self._references[key]() is None:
            weakly = weakref.WeakMethod if isinstance(receiver, MethodType) else weakref.ref
            self._references[key] = weakly(receiver) if weak else lambda: receiver
        return receiver

    def disconnect(self, receiver: object = None, *, dispatch_uid: Hashable = None) -> bool:
        """Remove a handler. Return whether it was connected."""
        return self._references.pop(_key(receiver, dispatch_uid), None) is not None

    def notify(self, **arguments: Any) -> list[Exception]:
        """Call every handler. Their exceptions are logged and returned."""
        errors = []
        for handler in self.handlers:
            try:
                handler(signal=self, **(self._unavailable | arguments))
            except Exception as error:
                logger.exception("the %s handler %r failed", self.name, handler)
                errors.append(error)
        return errors


setup_logging = Signal("setup_logging")
after_setup_logger = Signal("after_setup_logger")
after_setup_task_logger = Signal("after_setup_task_logger")
import_modules = Signal("import_modules")
celeryd_init = Signal("celeryd_init", "instance", "conf", "options")
celeryd_after_setup = Signal("celeryd_after_setup", "instance", "conf")
worker_init = Signal("worker_init")
worker_before_create_process = Signal("worker_before_create_process")
worker_process_init = Signal("worker_process_init")
worker_process_shutdown = Signal("worker_process_shutdown")
worker_ready = Signal("worker_ready")
worker_shutting_down = Signal("worker_shutting_down", "sig")
worker_shutdown = Signal("worker_shutdown")
beat_init = Signal("beat_init")
beat_embedded_init = Signal("beat_embedded_init")


class _SignalHook(WorkerHook):
    """Sends each signal at the moment at which Celery does."""

    def __init__(self) -> None:
        self._pool = ""
        """The pool of this process's worker; empty without one."""

    def configure_logging(self, level: int) -> bool:
        for error in setup_logging.notify(**_log_settings(level, LOG_FORMAT)):
            raise error
        return bool(setup_logging.handlers)

    def on_logging_configured(self, level: int) -> None:
        root = logging.getLogger()
        formatter = root.handlers[0].formatter
        if after_setup_logger.handlers:
            root.setLevel(level)
            after_setup_logger.notify(logger=root, **_log_settings(level, LOG_FORMAT))
        if after_setup_task_logger.handlers:  # they expect a logger with a handler of its own
            tasks = logging.getLogger(TASK_LOGGER)
            if not tasks.handlers:
                file = LogFile.current
                tasks.addHandler(file.handler() if file else logging.StreamHandler(sys.stderr))
                tasks.handlers[0].setFormatter(formatter)
            tasks.setLevel(level)
            tasks.propagate = False
            after_setup_task_logger.notify(logger=tasks, **_log_settings(level, TASK_LOG_FORMAT))

    def on_start(self, worker: Worker) -> None:
        self._pool = worker.config.pool
        for signal in (celeryd_init, worker_init, celeryd_after_setup):
            signal.notify()

    def before_fork(self, app: App) -> None:
        worker_before_create_process.notify()

    def on_child_start(self, app: App) -> None:
        if _is_child(app) or self._pool == "solo":
            worker_process_init.notify()

    def on_child_stop(self, app: App) -> None:
        if _is_child(app):
            worker_process_shutdown.notify(pid=os.getpid(), exitcode=0)

    def on_ready(self, worker: Worker) -> None:
        worker_ready.notify()

    def on_scheduler_start(self, app: App) -> None:
        beat_init.notify()
        if self._pool:
            beat_embedded_init.notify()

    def on_leaving(self, worker: Worker) -> None:
        worker_shutting_down.notify(how="Warm", exitcode=0)

    def on_stop(self, worker: Worker, report: WorkerReport) -> None:
        worker_shutdown.notify()


_HOOK = _SignalHook()
_loaded: weakref.WeakSet[App] = weakref.WeakSet()


def _on_load(app: App) -> None:
    if import_modules.handlers and app not in _loaded:
        _loaded.add(app)
        for error in import_modules.notify(sender=app):
            raise error


LOAD_HOOKS.append(_on_load)


def _key(receiver: object, dispatch_uid: Hashable) -> Hashable:
    if dispatch_uid is not None:
        return dispatch_uid
    if isinstance(receiver, MethodType):  # each access creates a new object
        return id(receiver.__self__), id(receiver.__func__)
    return id(receiver)


def _is_child(app: App) -> bool:
    return app._runtime.send_to_worker is not None


def _log_settings(level: int, log_format: str) -> dict[str, Any]:
    path = None
    if LogFile.current is not None:
        path = for_process(LogFile.current.template)
    return {"loglevel": level, "logfile": path, "format": log_format, "colorize": False}

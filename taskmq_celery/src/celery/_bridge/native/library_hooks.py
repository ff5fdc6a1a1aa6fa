"""Keep what installed libraries expect of a Celery app, after it has become a native one."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from functools import partial
from typing import Any

from celery import signals
from celery.app.registry import TaskRegistry
from celery.app.task import Task as CeleryTask
from celery.utils.log import task_logger
from taskmq import App, Task
from taskmq.compat import ConvertedApp
from taskmq.compat.task_logging import TASK_LOGGER
from taskmq.frontend.tasks import bind, task_of
from taskmq.hooks import WorkerHook

__all__ = ["LibrarySignals", "NativeTasksToo", "within_default_base"]

logger = logging.getLogger("taskmq.worker")

OWN_PACKAGES = ("celery", "taskmq_celery")
FOR_MESSAGES_ONLY = (
    signals.before_task_publish,
    signals.after_task_publish,
    signals.task_prerun,
    signals.task_postrun,
    signals.task_success,
    signals.task_failure,
    signals.task_retry,
    signals.task_revoked,
)
NEVER_SENT = (
    signals.celeryd_init,
    signals.celeryd_after_setup,
    signals.setup_logging,
    signals.worker_init,
    signals.worker_ready,
    signals.worker_shutdown,
)


class LibrarySignals(WorkerHook):
    """Sets up child processes for libraries, and warns of the handlers that will not be called."""

    def validate(self, app: App) -> None:
        for group, when in ((FOR_MESSAGES_ONLY, "for native jobs"), (NEVER_SENT, "by this worker")):
            for signal in group:
                for name in _foreign_handlers(signal):
                    logger.warning(
                        "%s is connected to Celery's %s, which is not sent %s: replace it with a "
                        "taskmq.Middleware or a WorkerHook",
                        *(name, signal.name, when),
                    )

    def on_child_start(self, app: App) -> None:
        if (native := logging.getLogger(TASK_LOGGER)).handlers:
            task_logger.parent = native  # The project's task log also covers libraries' tasks.
        if app._runtime.child_index is not None:
            signals.worker_process_init.send(sender=None)

    def on_child_stop(self, app: App) -> None:
        if app._runtime.child_index is not None:
            signals.worker_process_shutdown.send(sender=None, pid=os.getpid(), exitcode=0)


def _foreign_handlers(signal: Any) -> list[str]:
    handlers = [getattr(each, "func", each) for each in signal._live_receivers(None)]
    names = [f"{each.__module__}.{getattr(each, '__qualname__', each)}" for each in handlers]
    return [name for name in names if name.partition(".")[0] not in OWN_PACKAGES]


class NativeTasksToo(TaskRegistry):
    """``current_app.tasks[name]`` also finds a native task."""

    find_native: Callable[[str], Any]

    def __missing__(self, key: str) -> Any:
        return self.find_native(key) or super().__missing__(key)


def within_default_base(app: ConvertedApp, parent: type[CeleryTask]) -> type[CeleryTask]:
    """A task class that runs a library's tasks inside the ``run`` of the app's default base class,
    which may provide an application context."""

    class LibraryTask(parent):  # type: ignore[misc, valid-type]  # chosen at run time
        native: Task[..., Any] | None = None

        def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
            call = partial(super().__call__, *args, **kwargs)
            if self.native is not None or app.Task is Task:  # A native task has its base already.
                return call()

            def body(*_args: Any, **_kwargs: Any) -> Any:
                return call()

            options = {"convert": False}
            wrapped = task_of(body, name=self.name, options=options, bind=False, base=app.Task)
            bind(wrapped, app)
            return wrapped._taskmq_spec.body(*args, **kwargs)

    return LibraryTask

"""taskmq: a task queue whose promises can be checked.

>>> from taskmq import App, Config, Retry
>>> app = App(Config(transport="sqlite:///jobs.db"))
>>> @app.task(queue="email", retry=Retry(max_attempts=5))
... def send(to: str) -> str: ...
>>> send.delay("a@b.com").get(timeout=10)
"""

import sys as _sys
from importlib import import_module as _import_module
from importlib.util import find_spec as _find_spec
from typing import TYPE_CHECKING

from .client import extension_points as _extension_points

if TYPE_CHECKING:
    from collections.abc import Callable as _Callable
    from contextlib import ExitStack as _ExitStack

    from .admin.dead_letters import DeadLetterBox
    from .admin.limits import LimitInfo
    from .app import App, task
    from .base.clock import Clock
    from .base.durations import Duration
    from .call import Call, Options, TaskWithOptions
    from .client.host import Host as _Host
    from .client.limits import Limits
    from .client.results.chunks import Chunk
    from .client.results.result import Result, TaskHandle
    from .client.runtime import Runtime as _Runtime
    from .client.store_access import EagerMode as _EagerMode
    from .config import Config, QueueConfig
    from .errors import (
        ConfigError,
        HardTimeLimit,
        IdempotencyConflict,
        JobExpired,
        JobFinished,
        JobRevoked,
        JobSkipped,
        MessageTooLarge,
        RemoteError,
        ResultError,
        ResultTimeout,
        SignalTimeout,
        SoftTimeLimit,
        StepError,
        TaskmqError,
        TransportError,
        UnknownJob,
    )
    from .events import EventSink as _EventSink
    from .hooks import WorkerHook as _WorkerHook
    from .jobs.envelope import Dependency, Envelope
    from .jobs.limits import Rate
    from .jobs.policy import TaskPolicy
    from .jobs.retry import Retry
    from .records import Failure, JobRecord
    from .states import TRANSITIONS, JobState
    from .steps.methods import Signal
    from .tasks.batching import batch, current_batch
    from .tasks.context import TaskContext, current_app, current_task
    from .tasks.injection import INJECTED
    from .tasks.middleware import Middleware, Run
    from .tasks.task import Task
    from .transport import Transport
    from .transport.documents.progress import Progress
    from .transport.wrappers import StoreWrapper

__all__ = [
    "INJECTED",
    "TRANSITIONS",
    "App",
    "Call",
    "Chunk",
    "Clock",
    "Config",
    "ConfigError",
    "DeadLetterBox",
    "Dependency",
    "Duration",
    "Envelope",
    "Failure",
    "HardTimeLimit",
    "IdempotencyConflict",
    "JobExpired",
    "JobFinished",
    "JobRecord",
    "JobRevoked",
    "JobSkipped",
    "JobState",
    "LimitInfo",
    "Limits",
    "MessageTooLarge",
    "Middleware",
    "Options",
    "Progress",
    "QueueConfig",
    "Rate",
    "RemoteError",
    "Result",
    "ResultError",
    "ResultTimeout",
    "Retry",
    "Run",
    "Signal",
    "SignalTimeout",
    "SoftTimeLimit",
    "StepError",
    "StoreWrapper",
    "Task",
    "TaskContext",
    "TaskHandle",
    "TaskPolicy",
    "TaskWithOptions",
    "TaskmqError",
    "Transport",
    "TransportError",
    "UnknownJob",
    "__version__",
    "batch",
    "current_app",
    "current_batch",
    "current_task",
    "task",
]

__version__ = "0.7.0"


def _start_eager_mode(runtime: "_Runtime") -> "_EagerMode":
    from .execution.eager import EagerRunner, SkippingClock  # a producer runs no jobs

    runtime.clock = clock = SkippingClock(runtime.real_clock)
    return EagerRunner(runtime, clock)


def _embed_scheduler(app: "App", stack: "_ExitStack") -> "_WorkerHook":
    from .scheduler.embedded import EmbeddedScheduler  # a producer runs no schedules

    scheduler = EmbeddedScheduler(app)
    stack.callback(scheduler.close)
    return scheduler


def _manage_django_connections(app: "App") -> None:
    if (loaded := _sys.modules.get("django.apps")) is not None and loaded.apps.ready:
        from .integrations.django.connections import manage_connections

        manage_connections(app)


def _django_host() -> "_Callable[[_Runtime], _Host] | None":
    from .transactions.watch import uses_django

    if not uses_django():
        return None
    from .integrations.django.host import DjangoHost

    return DjangoHost


def _attach_sentry(app: "App") -> bool:
    try:
        from .integrations.sentry import attach
    except ImportError as error:
        import logging

        logger = logging.getLogger("taskmq.app")
        logger.warning("reporting jobs to Sentry needs sentry-sdk 2 or 3: %s", error)
        return True
    return attach(app)


def _otel_sink() -> "_EventSink":
    from .base.imports import requiring

    with requiring("opentelemetry-api"):
        from .observability.otel import OtelEventSink
    return OtelEventSink()


def _metrics_server(config: "Config", stack: "_ExitStack") -> "_WorkerHook | None":
    if config.metrics is None:
        return None
    from .base.imports import requiring

    with requiring("prometheus-client"):
        from .observability.prometheus import MetricsServer
    server = MetricsServer(str(config.metrics))
    stack.callback(server.close)
    return server


def _workflow_handle(app: "App", workflow_id: str | None, members: list[str] | None) -> object:
    from .workflow.handles import workflow_handle

    return workflow_handle(app, workflow_id, members)


# Each function imports its part only when the program needs it.
_extension_points.LOAD_HOOKS.append(_manage_django_connections)
_extension_points.HOST.append(_django_host)
_extension_points.SENTRY_HOOKS.append(_attach_sentry)
_extension_points.NAMED_SINKS["otel"] = _otel_sink
_extension_points.RUN_HOOKS.append(_metrics_server)
_extension_points.EAGER_MODE.append(_start_eager_mode)
_extension_points.SCHEDULER.append(_embed_scheduler)
_extension_points.WORKFLOW_HANDLE.append(_workflow_handle)

_EXPORTS = {
    "admin.dead_letters": ("DeadLetterBox",),
    "admin.limits": ("LimitInfo",),
    "app": ("App", "task"),
    "base.clock": ("Clock",),
    "base.durations": ("Duration",),
    "call": ("Call", "Options", "TaskWithOptions"),
    "client.limits": ("Limits",),
    "client.results.chunks": ("Chunk",),
    "client.results.result": ("Result", "TaskHandle"),
    "config": ("Config", "QueueConfig"),
    "jobs.envelope": ("Dependency", "Envelope"),
    "jobs.limits": ("Rate",),
    "jobs.policy": ("TaskPolicy",),
    "jobs.retry": ("Retry",),
    "records": ("Failure", "JobRecord"),
    "states": ("TRANSITIONS", "JobState"),
    "steps.methods": ("Signal",),
    "tasks.batching": ("batch", "current_batch"),
    "tasks.context": ("TaskContext", "current_app", "current_task"),
    "tasks.injection": ("INJECTED",),
    "tasks.middleware": ("Middleware", "Run"),
    "tasks.task": ("Task",),
    "transport": ("Transport",),
    "transport.documents.progress": ("Progress",),
    "transport.wrappers": ("StoreWrapper",),
}
"""These and the errors are imported on first use: sending a Celery message needs none of them."""

if not TYPE_CHECKING:  # A type checker would accept any attribute.

    def __getattr__(name):
        for module, names in _EXPORTS.items():
            if name in names:
                value = globals()[name] = getattr(_import_module(f"taskmq.{module}"), name)
                return value
        if name in __all__:
            value = globals()[name] = getattr(_import_module("taskmq.errors"), name)
            return value
        if name.isidentifier() and not name.startswith("__") and _find_spec(f"taskmq.{name}"):
            return _import_module(f"taskmq.{name}")
        from .base.name_advice import advice

        raise AttributeError(f"module 'taskmq' has no attribute {name!r}{advice('module', name)}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})

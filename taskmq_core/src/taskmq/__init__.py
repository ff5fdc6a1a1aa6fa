"""taskmq: a task queue whose promises can be checked.

>>> from taskmq import App, Config, Retry
>>> app = App(Config(transport="sqlite:///jobs.db"))
>>> @app.task(queue="email", retry=Retry(max_attempts=5))
... def send(to: str) -> str: ...
>>> send.delay("a@b.com").get(timeout=10)
"""

from importlib import import_module as _import_module
from importlib.util import find_spec as _find_spec
from typing import TYPE_CHECKING

from . import integrations
from .client import extension_points as _extension_points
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

if TYPE_CHECKING:
    from contextlib import ExitStack as _ExitStack

    from .admin.dead_letters import DeadLetterBox
    from .app import App, task
    from .base.clock import Clock
    from .base.durations import Duration
    from .call import Call, Options, TaskWithOptions
    from .client.results.result import Result, TaskHandle
    from .client.runtime import Runtime as _Runtime
    from .client.store_access import EagerMode as _EagerMode
    from .config import Config, QueueConfig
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

__version__ = "0.6.0"


def _start_eager_mode(runtime: "_Runtime") -> "_EagerMode":
    from .execution.eager import EagerRunner, SkippingClock  # a producer runs no jobs

    runtime.clock = clock = SkippingClock(runtime.real_clock)
    return EagerRunner(runtime, clock)


def _embed_scheduler(app: "App", stack: "_ExitStack") -> "_WorkerHook":
    from .scheduler.embedded import EmbeddedScheduler  # a producer runs no schedules

    scheduler = EmbeddedScheduler(app)
    stack.callback(scheduler.close)
    return scheduler


_extension_points.EAGER_MODE.append(_start_eager_mode)
_extension_points.SCHEDULER.append(_embed_scheduler)

_EXPORTS = {
    "admin.dead_letters": ("DeadLetterBox",),
    "app": ("App", "task"),
    "tasks.batching": ("batch", "current_batch"),
    "call": ("Call", "Options", "TaskWithOptions"),
    "base.clock": ("Clock",),
    "config": ("Config", "QueueConfig"),
    "tasks.context": ("TaskContext", "current_app", "current_task"),
    "base.durations": ("Duration",),
    "jobs.envelope": ("Dependency", "Envelope"),
    "tasks.injection": ("INJECTED",),
    "tasks.middleware": ("Middleware", "Run"),
    "transport.wrappers": ("StoreWrapper",),
    "jobs.limits": ("Rate",),
    "jobs.policy": ("TaskPolicy",),
    "transport.documents.progress": ("Progress",),
    "records": ("Failure", "JobRecord"),
    "client.results.result": ("Result", "TaskHandle"),
    "jobs.retry": ("Retry",),
    "states": ("TRANSITIONS", "JobState"),
    "steps.methods": ("Signal",),
    "tasks.task": ("Task",),
    "transport": ("Transport",),
}
"""These are imported on first use: a process that only sends Celery messages needs none of them."""

if not TYPE_CHECKING:  # A type checker would accept any attribute.

    def __getattr__(name):
        for module, names in _EXPORTS.items():
            if name in names:
                value = globals()[name] = getattr(_import_module(f"taskmq.{module}"), name)
                return value
        if name.isidentifier() and not name.startswith("__") and _find_spec(f"taskmq.{name}"):
            return _import_module(f"taskmq.{name}")
        from .base.name_advice import advice

        raise AttributeError(f"module 'taskmq' has no attribute {name!r}{advice('module', name)}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})

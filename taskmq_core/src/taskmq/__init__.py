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

from . import (
    _extension_points,
    integrations,  # noqa: F401  # registers the integrations that need no setup
)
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
    from .batching import batch, current_batch
    from .call import Call, Options, TaskWithOptions
    from .client.runtime import Runtime as _Runtime
    from .client.store_access import EagerMode as _EagerMode
    from .clock import Clock
    from .config import Config, QueueConfig
    from .context import TaskContext, current_app, current_task
    from .durations import Duration
    from .envelope import Dependency, Envelope
    from .hooks import WorkerHook as _WorkerHook
    from .injection import INJECTED
    from .middleware import Middleware, Run
    from .model.forwarding import StoreWrapper
    from .model.limits import Rate
    from .model.policy import TaskPolicy
    from .model.progress import Progress
    from .records import Failure, JobRecord
    from .result import Result, TaskHandle
    from .retry import Retry
    from .states import TRANSITIONS, JobState
    from .steps.methods import Signal
    from .tasks import Task
    from .transport import Transport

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
    "batching": ("batch", "current_batch"),
    "call": ("Call", "Options", "TaskWithOptions"),
    "clock": ("Clock",),
    "config": ("Config", "QueueConfig"),
    "context": ("TaskContext", "current_app", "current_task"),
    "durations": ("Duration",),
    "envelope": ("Dependency", "Envelope"),
    "injection": ("INJECTED",),
    "middleware": ("Middleware", "Run"),
    "model.forwarding": ("StoreWrapper",),
    "model.limits": ("Rate",),
    "model.policy": ("TaskPolicy",),
    "model.progress": ("Progress",),
    "records": ("Failure", "JobRecord"),
    "result": ("Result", "TaskHandle"),
    "retry": ("Retry",),
    "states": ("TRANSITIONS", "JobState"),
    "steps.methods": ("Signal",),
    "tasks": ("Task",),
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
        from .support.celery_words import advice

        raise AttributeError(f"module 'taskmq' has no attribute {name!r}{advice('module', name)}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})

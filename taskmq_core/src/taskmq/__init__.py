"""taskmq: a task queue whose promises can be checked.

>>> from taskmq import App, Config, Retry
>>> app = App(Config(transport="sqlite:///jobs.db"))
>>> @app.task(queue="email", retry=Retry(max_attempts=5))
... def send(to: str) -> str: ...
>>> send.delay("a@b.com").get(timeout=10)
"""

from importlib import import_module as _import_module
from typing import TYPE_CHECKING

import _taskmq_aliases

from . import (
    _moved_modules,
    integrations,  # noqa: F401  # registers the integrations that need no setup
)
from .app import App, task
from .batching import batch, current_batch
from .call import Call
from .clock import Clock
from .config import Config, QueueConfig
from .context import TaskContext, current_app, current_task
from .durations import Duration
from .envelope import Dependency, Envelope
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
from .injection import INJECTED
from .middleware import Middleware, Run
from .model.limits import Rate
from .model.progress import Progress
from .result import Result, TaskHandle
from .retry import Retry
from .states import JobState
from .steps.methods import Signal
from .support.celery_words import advice as _advice
from .tasks import Task
from .transport import Transport

__all__ = [
    "INJECTED",
    "App",
    "Call",
    "Clock",
    "Config",
    "ConfigError",
    "Dependency",
    "Duration",
    "Envelope",
    "HardTimeLimit",
    "IdempotencyConflict",
    "JobExpired",
    "JobFinished",
    "JobRevoked",
    "JobSkipped",
    "JobState",
    "MessageTooLarge",
    "Middleware",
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
    "Task",
    "TaskContext",
    "TaskHandle",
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

__version__ = "0.4.0"

_taskmq_aliases.install(_moved_modules.MOVED, _moved_modules.RENAMED)

if not TYPE_CHECKING:  # A type checker would accept any attribute.

    def __getattr__(name):
        if f"taskmq.{name}" in _moved_modules.MOVED:
            return _import_module(f"taskmq.{name}")
        raise AttributeError(f"module 'taskmq' has no attribute {name!r}{_advice('module', name)}")

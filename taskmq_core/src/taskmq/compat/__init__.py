"""Celery's behaviour for code that ``taskmq-migrate`` has converted. It does not need Celery."""

from .app import ConvertedApp
from .async_result import AsyncResult, EagerResult, celery_result
from .canvas import celery_chain, celery_options
from .celery_methods import CeleryMethods
from .control import CeleryControl, CeleryInspect, celery_ping
from .current import current_app, current_task
from .direct_calls import RetryRequested, pop_request, push_request
from .exceptions import MaxRetriesExceededError
from .inline import InlineResult, celery_apply, is_eager_result
from .results import CeleryGroupResult, CeleryResult
from .retries import celery_retry
from .schedules import celery_crontab, celery_schedules
from .shared_tasks import celery_task, task
from .signals import ErrorInfo, SignalMiddleware, on_signal
from .singleton import DuplicateTaskError, Singleton
from .states import (
    ALL_STATES,
    EXCEPTION_STATES,
    FAILURE,
    PENDING,
    PROPAGATE_STATES,
    READY_STATES,
    RECEIVED,
    REJECTED,
    RETRY,
    REVOKED,
    STARTED,
    SUCCESS,
    UNREADY_STATES,
)
from .task_ids import celery_submit
from .task_logging import TaskFormatter, get_task_logger

__all__ = [
    "ALL_STATES",
    "EXCEPTION_STATES",
    "FAILURE",
    "PENDING",
    "PROPAGATE_STATES",
    "READY_STATES",
    "RECEIVED",
    "REJECTED",
    "RETRY",
    "REVOKED",
    "STARTED",
    "SUCCESS",
    "UNREADY_STATES",
    "AsyncResult",
    "CeleryControl",
    "CeleryGroupResult",
    "CeleryInspect",
    "CeleryMethods",
    "CeleryResult",
    "ConvertedApp",
    "DuplicateTaskError",
    "EagerResult",
    "ErrorInfo",
    "InlineResult",
    "MaxRetriesExceededError",
    "RetryRequested",
    "SignalMiddleware",
    "Singleton",
    "TaskFormatter",
    "celery_apply",
    "celery_chain",
    "celery_crontab",
    "celery_options",
    "celery_ping",
    "celery_result",
    "celery_retry",
    "celery_schedules",
    "celery_submit",
    "celery_task",
    "current_app",
    "current_task",
    "get_task_logger",
    "is_eager_result",
    "on_signal",
    "pop_request",
    "push_request",
    "task",
]

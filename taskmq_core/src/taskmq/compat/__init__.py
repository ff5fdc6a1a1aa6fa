"""Celery's behaviour for code that ``taskmq-migrate`` has converted. It does not need Celery."""

from .canvas import celery_chain, celery_options
from .results import CeleryGroupResult, CeleryResult, celery_result
from .signals import SignalMiddleware, on_signal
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
    "CeleryGroupResult",
    "CeleryResult",
    "SignalMiddleware",
    "celery_chain",
    "celery_options",
    "celery_result",
    "on_signal",
]

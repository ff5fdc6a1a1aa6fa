"""Requeue a message when the broker or the result backend fails while its outcome is passed on.

The message is the only copy of the rest of its canvas, so it must not be acknowledged then.
"""

from __future__ import annotations

import errno
import time
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, TypeVar, cast

from amqp.exceptions import MessageNacked

from celery._bridge.publishing.republishing import resuming
from celery._bridge.publishing.route import as_messages, as_steps, is_step, may_repeat
from celery.exceptions import Reject
from celery.utils.log import get_logger
from taskmq.jobs.active_job import active_context  # `TaskContext` is slow to import
from taskmq_celery.execution.shutdown_deadline import (
    ShutdownDeadline,
    can_requeue,
    requeueable,
    should_requeue,
)
from taskmq_celery.wire.send_time import continuing

if TYPE_CHECKING:
    from taskmq import TaskContext

__all__ = ("is_outage", "requeue_on_outage", "reraise_outage")

logger = get_logger("celery.app.trace")

T = TypeVar("T")

BACKOFF = (0.1, 0.5, 1.5, 3.0)
"""Seconds to wait after each failed attempt. After the last, the message is requeued."""

OUTAGES = frozenset(
    {
        "ConnectionError",
        "TimeoutError",
        "gaierror",
        "SSLError",
        "TransportUnavailable",
        "OperationalError",
        "InterfaceError",
        "DisconnectionError",  # kombu and SQL drivers
        "ReadOnlyError",
        "OutOfMemoryError",
        "ClusterDownError",  # Redis
        "MemcacheUnexpectedCloseError",
        "ConnectionFailure",
        "HTTPClientError",
        "NoHostAvailable",
        "ServiceUnavailable",
        "ServiceRequestError",
    }
)
"""Names of exception classes. The drivers are optional and share no base class."""
UNREACHABLE = frozenset({errno.EHOSTDOWN, errno.EHOSTUNREACH, errno.ENETDOWN, errno.ENETUNREACH})


def is_outage(error: BaseException) -> bool:
    """Whether an error, or its direct cause, says that a server is unavailable.

    A full queue that refuses a message is no outage: the task fails, as in Celery.
    """
    if isinstance(error.__cause__, MessageNacked):
        return False
    return any(
        getattr(each, "errno", None) in UNREACHABLE
        or (kind.__name__ in OUTAGES and kind.__module__ != "celery.exceptions")
        for each in (error, error.__cause__)
        for kind in type(each).__mro__
    )


def reraise_outage(error: BaseException) -> None:
    """Raise ``error`` if `requeue_on_outage` will handle it."""
    if can_requeue() and is_outage(error):
        raise error


def requeue_on_outage(request: Any, action: Callable[[], T]) -> T:
    """Run ``action``, publishing as messages. It is retried with backoff during an outage.

    Raises ``Reject(requeue=True)`` if the outage lasts, and any other error at once.
    """
    published, once = Counter[Any](), may_repeat(request)
    with requeueable():
        for pause in BACKOFF:
            try:
                with (
                    as_messages(),
                    as_steps(is_step(request), once=once),
                    resuming(published),
                    continuing(cast("TaskContext | None", active_context.get())),
                ):
                    return action()
            except Exception as error:
                # A quorum queue also refuses messages while it elects a leader.
                may_pass = isinstance(error.__cause__, MessageNacked) and pause != BACKOFF[-1]
                if not (may_pass or is_outage(error)):
                    raise
                logger.warning(
                    "Task %s: broker or result backend unavailable: %r", request.id, error
                )
                last, once = error, True
            if isinstance(last, ShutdownDeadline) or should_requeue():
                break
            time.sleep(pause)
    raise Reject(last, requeue=True) from last

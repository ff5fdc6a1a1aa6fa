"""Publish a finished task's follow-up messages through a kombu producer.

No caller can handle an error at that point, and the task does not run again, so the follow-up would
be lost. A refused message is therefore retried a limited number of times.
"""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any

from kombu.exceptions import OperationalError
from kombu.utils.functional import retry_over_time

from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq_celery.execution.shutdown_deadline import is_overdue

if TYPE_CHECKING:
    from celery.app.amqp import AMQP

__all__ = (
    "count_as_unpublished",
    "policy_for_signal",
    "policy_with",
    "publish_again",
    "resuming",
    "retry_publish",
    "unless_published",
)

logger = logging.getLogger("celery.app.republishing")

FALLBACK_MAX_RETRIES = 3
"""The retry limit that replaces an unlimited policy, so that a worker is not blocked forever."""

_callback_publish_retry: ContextVar[bool] = ContextVar("callback_publish_retry", default=False)
"""Whether each message published in this context is retried."""
_attempt: ContextVar[tuple[Counter[Any], Counter[Any]] | None] = ContextVar("attempt", default=None)
"""Two counts by task id: the messages that all attempts have published, and the ones that this
attempt has reached."""


@contextmanager
def resuming(published: Counter[Any]) -> Iterator[None]:
    """Wrap one attempt to publish several messages. It skips the ones that earlier attempts have
    counted in ``published``, such as the first members of a group."""
    token = _attempt.set((published, Counter()))
    try:
        yield
    finally:
        _attempt.reset(token)


def unless_published(task_id: Any, publish: Callable[[], Any]) -> Any:
    """Call ``publish``, unless `resuming` skips this message. If ``publish`` returns ``False``,
    the message does not count as sent."""
    attempt = _attempt.get()
    if attempt is None:
        return publish()
    published, passed = attempt
    result = None
    if passed[task_id] == published[task_id]:
        if (result := publish()) is False:
            return False
        published[task_id] += 1
    passed[task_id] += 1
    return result


def policy_with(conf: Any, changes: Mapping[str, Any] | None) -> dict[str, Any]:
    """``task_publish_retry_policy``, overridden by a call's ``retry_policy``."""
    return {**(conf.task_publish_retry_policy or {}), **(changes or {})}


def retry_publish(amqp: AMQP, publish: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    """Call ``publish`` and return its result. Each message that it passes to
    ``app.amqp.send_task_message`` is retried while the broker refuses it."""
    if amqp.app.conf.task_always_eager:
        return publish(*args, **kwargs)
    token = _callback_publish_retry.set(True)
    try:
        return publish(*args, **kwargs)
    finally:
        _callback_publish_retry.reset(token)


def publish_again(
    amqp: AMQP, producer: Any, policy: Mapping[str, Any], body: Any, message: Mapping[str, Any]
) -> Any:
    """Publish one message, retrying connection errors according to ``policy``.

    Raises the last connection error, or any other error at once.
    """
    connection = producer.connection
    connection_errors = tuple(connection.recoverable_connection_errors)
    is_unlimited = policy.get("max_retries") is None
    max_retries = _retry_limit(amqp, policy)
    warned, began_at = False, time.monotonic()

    def on_error(error: Exception, waits: Iterator[float], count: int) -> float:
        nonlocal warned
        if is_overdue(began_at):  # kombu takes seconds for each attempt to connect
            raise error
        if is_unlimited and not warned:
            warned = True
            logger.warning(
                "Unbounded max_retries for worker callback: the message is sent again %d times, "
                "after %r",
                max_retries,
                error,
            )
        if connection_errors and isinstance(error, connection_errors):
            producer.revive(connection)
        return next(waits)

    def publish() -> Any:
        return producer.publish(body, retry=False, retry_policy=policy, **message)

    if max_retries <= 0:
        return publish()
    waits = {name: policy[name] for name in INTERVAL_KEYS if policy.get(name) is not None}
    return retry_over_time(
        publish,
        (OperationalError, *connection_errors, *(policy.get("retry_errors") or ())),
        max_retries=max_retries,
        errback=on_error,
        **waits,
    )


INTERVAL_KEYS = ("interval_start", "interval_step", "interval_max")


def _retry_limit(amqp: AMQP, policy: Mapping[str, Any]) -> int:
    max_retries = policy.get("max_retries")
    if max_retries is None:
        max_retries = (amqp.app.conf.task_publish_retry_policy or {}).get("max_retries")
    return FALLBACK_MAX_RETRIES if max_retries is None else int(max_retries)


def policy_for_signal(conf: Any, given: object, merged: object) -> object:
    """The ``retry_policy`` of ``before_task_publish``: the call's own, or with the defaults."""
    return given if follows_5_6(conf, Choice.SIGNAL_ARGUMENTS) else merged


def count_as_unpublished(task_ids: Iterable[Any]) -> None:
    """Make `resuming` publish these messages again: the broker has not confirmed them."""
    if (attempt := _attempt.get()) is not None:
        published, _ = attempt
        published -= Counter(task_ids)

"""Celery's ``Retry`` exception, and a retry policy with the defaults of a Celery task."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from taskmq.errors import RetryJob
from taskmq.jobs import retry

from .direct_calls import RetryRequested

__all__ = ["Retry", "celery_retry"]

DEFAULTS = retry.Retry(max_attempts=4, backoff="fixed", base=180, jitter=False, retry_on=())


class Retry(RetryJob, RetryRequested):
    """What ``task.retry`` raises in a job. As in Celery, ``except Exception`` catches it."""

    exc = property(lambda self: self.error)
    when = property(lambda self: self.delay)

    def __str__(self) -> str:
        text = "Retry" if self.delay is None else f"Retry in {self.delay:g}s"
        return self.reason or (text if self.error is None else f"{text}: {self.error!r}")


def celery_retry(**changes: Any) -> retry.Retry:
    """A policy that allows four attempts, 180 seconds apart, and only when the task asks for
    them. ``changes`` are the fields that differ. Raises `ConfigError`.

    >>> celery_retry(base=60).max_attempts
    4
    """
    return replace(DEFAULTS, **changes)

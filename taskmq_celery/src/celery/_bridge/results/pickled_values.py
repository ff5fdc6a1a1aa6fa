"""Keep the engine's copy of a result from limiting a result backend that pickles any value."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from taskmq_celery.message import MESSAGE

if TYPE_CHECKING:
    from taskmq import Call
    from taskmq.jobs.envelope import Envelope

__all__ = ["is_only_pickled", "stores_pickles", "without_final_value"]


def stores_pickles(backend: Any) -> bool:
    """Whether it stores values as they are, without the result serializer."""
    return getattr(backend, "_stores_pickles", False) is True


def is_only_pickled(task: Any, envelope: Envelope) -> bool:
    """Whether a job's value is needed only in such a backend.

    A job that no Celery call has made, and so has no origin, is read from the engine's record.
    """
    is_celery_call = MESSAGE in envelope.headers or "origin" in envelope.headers
    return is_celery_call and not envelope.feeds and stores_pickles(task.backend)


def without_final_value(calls: Sequence[Call[Any]]) -> list[Call[Any]]:
    """The calls that replace such a job. The last one need not pass its value on to that job."""
    inputs = {each.job for call in calls for each in call.after if each.into is not None}
    return [replace(call, feeds=(call.id or call.with_.id) in inputs) for call in calls]

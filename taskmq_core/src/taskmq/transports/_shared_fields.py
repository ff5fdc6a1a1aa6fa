"""Check the fields that the jobs of a batch share once, instead of for each job."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from taskmq.jobs.envelope import Envelope, Sealed

__all__ = ["all_plain", "is_unconstrained"]


def is_unconstrained(sealed: Sealed) -> bool:
    """Whether a job has no key of any kind and no limits, and its queue has no capacity."""
    envelope = sealed.envelope
    keys = envelope.key, envelope.unique, envelope.fair  # `has_keys` would cost each submit a call
    return keys == (None, None, None) and not envelope.limits and sealed.capacity is None


def all_plain(batch: Iterable[Sealed], is_plain: Callable[[Sealed], bool]) -> bool:
    """Whether no job has dependencies and all are plain. Jobs with one pattern are checked once."""
    seen: Envelope | None = None
    for sealed in batch:
        if sealed.envelope.after:
            return False
        if sealed.pattern is None or sealed.pattern is not seen:
            if not is_plain(sealed):
                return False
            seen = sealed.pattern
    return True

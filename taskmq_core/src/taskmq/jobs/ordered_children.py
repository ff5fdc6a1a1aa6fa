"""Mark the jobs that a running job adds, so that an ordered key cannot deadlock with them."""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Sequence

from msgspec.structs import replace

from .envelope import Envelope, Sealed, seal
from .limits import Limit, ordered_limit

__all__ = ["as_children"]

ANCESTOR_KEYS = "taskmq.ordered_keys"
"""The header with the ordered keys of the jobs that wait for this one. It has hashes, because a key
may come from a secret argument."""


def as_children(parent: Envelope, jobs: Sequence[Sealed], *, is_awaited: bool) -> list[Sealed]:
    """The jobs with `Limit.child` and `Limit.parent`. ``is_awaited``: the parent keeps its key
    until they have ended."""
    keys = set(str(parent.headers.get(ANCESTOR_KEYS, "")).split())
    if is_awaited and (own := ordered_limit(parent.limits)) is not None:
        keys.add(_hash_of(own))
    return [_as_child(job, parent.id, keys) for job in jobs]


def _as_child(job: Sealed, parent_id: str, keys: set[str]) -> Sealed:
    envelope = job.envelope
    if (limit := ordered_limit(envelope.limits)) is not None:
        limit = replace(limit, child=True, parent=parent_id if _hash_of(limit) in keys else "")
        envelope = replace(envelope, limits=(limit, *envelope.limits[1:]))
    if keys:
        headers = {**envelope.headers, ANCESTOR_KEYS: " ".join(sorted(keys))}
        envelope = replace(envelope, headers=headers)
    # The job has passed the size check, which these few bytes should not undo.
    return job if envelope is job.envelope else seal(envelope, sys.maxsize, job.capacity)


def _hash_of(limit: Limit) -> str:
    return hashlib.blake2b(limit.key.encode(), digest_size=8).hexdigest()

"""Revoke tasks whose messages are still in kombu's lists.

A tombstone is a revoked job under the task's id. The message is discarded when a worker takes it.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from taskmq import Transport
from taskmq.envelope import DAY, VERSION, Envelope, seal
from taskmq_celery.configuration.engine_config import MAX_MESSAGE_BYTES
from taskmq_celery.message import TOMBSTONE

__all__ = ["is_revoked", "revoke"]

TOMBSTONE_TTL = 7 * DAY
REVOKED_ID_TTL = 3 * 3600.0
"""For how long the id of an ordinary revoked job refuses further messages, as in Celery."""


def revoke(store: Transport, task_ids: Sequence[str], *, terminate: bool, by: str) -> list[bool]:
    """Revoke jobs, and leave a tombstone for each id that the store does not know."""
    revoked = dict(zip(task_ids, store.revoke(task_ids, terminate=terminate, by=by), strict=True))
    others = [task_id for task_id, done in revoked.items() if not done]
    if others:
        # An id that is stored stays as it is: it has ended, or a worker took it just now.
        store.enqueue([seal(_tombstone(task_id), MAX_MESSAGE_BYTES) for task_id in others])
        revoked.update(zip(others, store.revoke(others, terminate=terminate, by=by), strict=True))
    return [revoked[task_id] for task_id in task_ids]


def is_revoked(store: Transport, task_id: str, now: float) -> bool:
    """Whether a message with this id must not run."""
    (record,) = store.get([task_id])
    if record is None:
        return False
    return record.task == TOMBSTONE or now < (record.revoked_at or 0.0) + REVOKED_ID_TTL


def _tombstone(task_id: str) -> Envelope:
    return Envelope(
        v=VERSION,
        id=task_id,
        task=TOMBSTONE,
        queue=TOMBSTONE,
        expires_at=time.time() + DAY,  # in case this process dies before it has revoked it
        result_ttl=TOMBSTONE_TTL,
    )

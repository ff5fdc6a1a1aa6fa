"""Revoke tasks whose messages are still in kombu's lists.

A tombstone is a revoked job under the task's id. The message is discarded when a worker takes it,
unless it was sent after the id's last revocation.
"""

from __future__ import annotations

import time
from collections.abc import Sequence

from taskmq import Transport
from taskmq.jobs.envelope import DAY, VERSION, Envelope, seal
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq_celery.configuration.engine_config import MAX_MESSAGE_BYTES
from taskmq_celery.message import TOMBSTONE, task_id_of
from taskmq_celery.wire.send_time import called_at

__all__ = ["is_revoked", "revoke"]

TOMBSTONE_TTL = 7 * DAY
REVOKED_ID_TTL = 3 * 3600.0
"""For how long the id of an ordinary revoked job refuses further messages, as in Celery."""


def revoke(
    store: Transport, inbound: InboundStore, task_ids: Sequence[str], *, terminate: bool, by: str
) -> list[bool]:
    """Revoke jobs, and leave a tombstone for each id that the store does not know.

    ``store`` covers ``inbound`` and any older store that is being drained.
    """
    revoked = dict(zip(task_ids, store.revoke(task_ids, terminate=terminate, by=by), strict=True))
    others = [task_id for task_id, done in revoked.items() if not done]
    if others:
        inbound.set_revocation_times(others, time.time(), TOMBSTONE_TTL)
        # An id that is stored stays as it is: it has ended, or a worker took it just now.
        store.enqueue([seal(_tombstone(task_id), MAX_MESSAGE_BYTES) for task_id in others])
        revoked.update(zip(others, store.revoke(others, terminate=terminate, by=by), strict=True))
    return [revoked[task_id] for task_id in task_ids]


def is_revoked(store: InboundStore, message: Envelope, now: float) -> bool:
    """Whether this message must not run."""
    task_id = task_id_of(message)
    revoked_at = store.revocation_time(task_id)
    (record,) = store.get([task_id])
    if record is not None and record.task == TOMBSTONE:
        revoked_at = revoked_at or record.revoked_at or now
    elif record is not None and record.revoked_at and now < record.revoked_at + REVOKED_ID_TTL:
        revoked_at = max(revoked_at or 0.0, record.revoked_at)
    return revoked_at is not None and called_at(message) <= round(revoked_at, 4)


def _tombstone(task_id: str) -> Envelope:
    return Envelope(
        v=VERSION,
        id=task_id,
        task=TOMBSTONE,
        queue=TOMBSTONE,
        expires_at=time.time() + DAY,  # in case this process dies before it has revoked it
        result_ttl=TOMBSTONE_TTL,
    )

"""Names of ``rpc://`` reply queues: UUIDs, as in Celery, with a suffix that marks the shim."""

from __future__ import annotations

from functools import lru_cache
from uuid import UUID, uuid5

__all__ = ("is_shim_caller", "reply_queue_name")

ENDING = b"taskmq".hex()


@lru_cache(maxsize=256)
def reply_queue_name(app_id: str, pid: int, thread: int) -> str:
    """The queue of one thread. A forked child has its parent's app id and thread id."""
    return str(uuid5(UUID(app_id), f"{pid}:{thread}"))[: -len(ENDING)] + ENDING


def is_shim_caller(reply_to: str) -> bool:
    """Whether the queue's owner can read the engine's records, and so needs no copy of them."""
    return reply_to.endswith(ENDING)

"""``celery purge`` with Lua: keep the ETA tasks and retries that a Celery worker would hold.

Those are the ones in the store, unless a clean shutdown has left them there. A Celery worker also
takes ETA tasks while its slots are busy, and ours leaves those at the head of the list.
"""

from __future__ import annotations

import math
from typing import Any

from taskmq.records import WorkerRecord
from taskmq.transports.redis.lists.inbound import InboundStore
from taskmq_celery.wire.prefetch_settings import eta_task_limit
from taskmq_celery.wire.worker_liveness import is_gone

from .backlog import Backlog

__all__ = ["purge_unheld"]


def purge_unheld(store: InboundStore, backlog: Backlog, conf: Any, queue: str) -> int:
    """Returns the number of deleted tasks. Raises `taskmq.errors.TransportError`."""
    workers = store.workers()
    ends = store.cancellations(queue, workers)
    ends |= {each.id: _consumed_until(store, each) for each in workers if queue in each.queues}
    until, max_kept = max(ends.values(), default=0.0), None
    if limit := eta_task_limit(conf):
        held = sum(each.delayed for each in store.stats([queue]))
        max_kept = max(0, limit * sum(map(bool, ends.values())) - held)

    def is_held(payload: bytes) -> bool:
        task = backlog.envelope_of(queue, payload)
        return task is not None and task.eta is not None and (task.sent_at or 0.0) < until

    return store.purge_unscheduled(queue, is_held, max_kept, has_consumer=until == math.inf)


def _consumed_until(store: InboundStore, worker: WorkerRecord) -> float:
    """The last time at which a worker may have left an ETA task in the list, for lack of a slot."""
    if not is_gone(worker):
        return math.inf
    was_busy = any(each.running for each in store.stats(worker.queues))
    return worker.heartbeat_at + worker.heartbeat_interval if was_busy else 0.0

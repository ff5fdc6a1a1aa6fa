"""Decide from its registry entry whether a worker is still running."""

from __future__ import annotations

import time

from taskmq import Transport
from taskmq.frontend.admin import has_ended, is_local
from taskmq.records import WorkerRecord

__all__ = ["is_gone", "reclaim_from_gone"]


def is_gone(worker: WorkerRecord) -> bool:
    """Whether the worker has exited or, on another host, has stopped its heartbeats."""
    if worker.process is not None and is_local(worker):
        return has_ended(worker.pid, worker.process)
    return worker.is_stale(time.time())


def reclaim_from_gone(store: Transport) -> list[WorkerRecord]:
    """Requeue the jobs of the workers that are gone, and return the other workers."""
    live = []
    for worker in store.workers():
        if is_gone(worker):
            store.reclaim(worker)
        else:
            live.append(worker)
    while store.maintain().reclaimed:
        pass
    return live

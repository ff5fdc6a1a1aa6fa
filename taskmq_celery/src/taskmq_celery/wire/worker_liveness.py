"""Decide from its registry entry whether a worker is still running."""

from __future__ import annotations

import time

from taskmq import Transport
from taskmq.frontend.admin import has_ended, mark_of_this_process
from taskmq.records import WorkerRecord

__all__ = ["is_gone", "is_local", "reclaim_from_gone"]


def is_local(worker: WorkerRecord) -> bool:
    """Whether this process can see the worker's process, so that `is_gone` is exact."""
    here, there = mark_of_this_process(), worker.process
    return bool(here and there and (here.boot, here.namespaces) == (there.boot, there.namespaces))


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

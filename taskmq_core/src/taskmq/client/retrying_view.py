"""A view of the store whose calls wait out an outage inside a job."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial, wraps
from typing import Concatenate, ParamSpec, TypeVar

from taskmq.jobs.active_job import HasConfig, call_in_job
from taskmq.transport import Transport
from taskmq.transport.wrappers import ForwardingTransport

__all__ = ["StoreWithRetries"]

P = ParamSpec("P")
R = TypeVar("R")


def _retried(
    method: Callable[Concatenate[StoreWithRetries, P], R],
) -> Callable[Concatenate[StoreWithRetries, P], R]:
    @wraps(method)
    def call(self: StoreWithRetries, /, *args: P.args, **kwargs: P.kwargs) -> R:
        return call_in_job(partial(method, self, *args, **kwargs), self._runtime)

    return call


class StoreWithRetries(ForwardingTransport):
    """Covers the calls behind handles, workflows, dead letters and queue operations."""

    def __init__(self, inner: Transport, runtime: HasConfig) -> None:
        super().__init__(inner)
        self._runtime = runtime

    get = _retried(ForwardingTransport.get)
    find = _retried(ForwardingTransport.find)
    revoke = _retried(ForwardingTransport.revoke)
    forget = _retried(ForwardingTransport.forget)
    stats = _retried(ForwardingTransport.stats)
    purge = _retried(ForwardingTransport.purge)
    replay = _retried(ForwardingTransport.replay)
    bury = _retried(ForwardingTransport.bury)
    workers = _retried(ForwardingTransport.workers)
    pause = _retried(ForwardingTransport.pause)
    resume = _retried(ForwardingTransport.resume)
    paused = _retried(ForwardingTransport.paused)
    pause_workflow = _retried(ForwardingTransport.pause_workflow)
    resume_workflow = _retried(ForwardingTransport.resume_workflow)
    paused_workflows = _retried(ForwardingTransport.paused_workflows)
    documents = _retried(ForwardingTransport.documents)
    write = _retried(ForwardingTransport.write)
    wake = _retried(ForwardingTransport.wake)
    scan = _retried(ForwardingTransport.scan)
    reschedule = _retried(ForwardingTransport.reschedule)
    queue_position = _retried(ForwardingTransport.queue_position)

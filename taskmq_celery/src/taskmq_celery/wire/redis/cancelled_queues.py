"""Return a worker's delayed tasks to the lists of the queues that it no longer consumes."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from taskmq.transport import Defer, Nack, Release, Reservation, RetryLater, Settlement
from taskmq.transports.redis.inbound import InboundStore

from .delayed_tasks import return_after_cancel

__all__ = ["CancelledQueues"]

REQUEUING = (Defer, Nack, Release, RetryLater)


class CancelledQueues:
    """The queues that a running worker has stopped consuming. Its methods do not raise."""

    def __init__(self, store: InboundStore, conf: Any) -> None:
        self._store, self._conf = store, conf
        self.names = frozenset[str]()
        self.worker_id = ""

    def update(self, before: Collection[str], after: Collection[str]) -> None:
        """Call it when the worker's queues have changed."""
        dropped = set(before).difference(after)
        self.names = self.names.difference(after) | dropped
        self._return(dropped)

    def after_exchange(
        self, settlements: Sequence[Settlement], reservation: Reservation | None
    ) -> None:
        """Return what an exchange has left in the store since `update`: the retry of a task that
        was still running, a prefetched task, or an ETA task that was being taken."""
        queues = {each.delivery.queue for each in settlements if isinstance(each, REQUEUING)}
        queues.update(reservation.queues if reservation else ())
        self._return(queues & self.names)

    def _return(self, queues: Collection[str]) -> None:
        if queues:
            return_after_cancel(self._store, self._conf, sorted(queues), self.worker_id)

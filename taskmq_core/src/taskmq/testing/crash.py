"""Simulate a worker killed by SIGKILL, within one process."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from taskmq.errors import MessageError
from taskmq.jobs.envelope import load
from taskmq.transport import Delivery, Exchange, Nack, Reservation, Settlement, Transport

from .wrapper import TransportWrapper

__all__ = ["CrashPoints", "CrashingTransport", "WorkerCrashed"]


class WorkerCrashed(KeyboardInterrupt):
    """Raise it in a task to simulate a worker crash.

    No job is settled, no hook is called, and ``except Exception`` does not catch it. Use it only
    under `worker_for`: elsewhere it ends the test run, like Ctrl-C.
    """


CrashPoints = Mapping[str, Collection[int]]
"""By task name: the delivery numbers (from 1) at which the worker crashes."""


class CrashingTransport(TransportWrapper):
    """Crashes the worker just before it settles a chosen job.

    The task has run with all its side effects, but the store receives neither its outcome nor
    the others in the same batch.
    """

    def __init__(self, inner: Transport, points: CrashPoints) -> None:
        super().__init__(inner)
        self._points = points

    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        for settlement in settlements:
            if self._is_crash_point(settlement.delivery) or _task_crashed(settlement):
                raise WorkerCrashed(f"with job {settlement.delivery.job_id}")
        return super().exchange(settlements, reservation)

    def _is_crash_point(self, delivery: Delivery) -> bool:
        return bool(self._points) and (
            delivery.deliveries in self._points.get(_task_of(delivery), ())
        )


def _task_crashed(settlement: Settlement) -> bool:
    """Whether the task raised `WorkerCrashed` in a pool's thread, which turns it into a nack."""
    return isinstance(settlement, Nack) and settlement.detail.startswith(WorkerCrashed.__name__)


def _task_of(delivery: Delivery) -> str:
    try:
        return load(delivery.envelope).task
    except MessageError:
        return ""  # a malformed job never runs, so it cannot crash the worker

"""Count a worker's settlements and summarize them when it stops."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from taskmq.hooks import WorkerReport
from taskmq.transport import Ack, DeadLetter, Release, RetryLater, Revoke, Settlement

__all__ = ["SettlementCounts"]


class SettlementCounts:
    """Counts settlements by kind."""

    def __init__(self) -> None:
        self.kinds: Counter[type[Settlement]] = Counter()

    def add(self, settlements: Iterable[Settlement]) -> None:
        self.kinds.update(map(type, settlements))

    @property
    def processed(self) -> int:
        return sum(self.kinds[kind] for kind in (Ack, RetryLater, DeadLetter, Revoke))

    def report(self, *, seconds: float, abandoned: int, interrupted: int = 0) -> WorkerReport:
        return WorkerReport(
            processed=self.processed,
            succeeded=self.kinds[Ack],
            failed=self.kinds[DeadLetter],
            retried=self.kinds[RetryLater],
            released=self.kinds[Release],
            seconds=seconds,
            abandoned=abandoned,
            interrupted=interrupted,
        )

"""Record and check what workers do with their deliveries."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field

from taskmq.base.clock import Clock
from taskmq.transport import Delivery, Settlement

from .findings import Findings
from .model import Model

__all__ = ["Run", "RunTracker"]


@dataclass(slots=True)
class Run:
    """One worker's handling of one delivery. ``number`` counts the deliveries of all jobs."""

    number: int
    worker: str
    started: bool = False
    lost_in_round: int | None = None
    """The loop round in which the worker learned that the lease was lost. It may still start the
    delivery in that round, but not in a later one.
    """
    settled: set[type[Settlement]] = field(default_factory=set)
    valid_settlements: frozenset[type[Settlement]] | None = None
    """The valid settlement types, once the task has finished."""


class RunTracker:
    """The runs of all workers."""

    def __init__(self, clock: Clock, model: Model, findings: Findings) -> None:
        self.started = 0
        self.stale_starts = 0
        """Runs that began after their lease had expired. That is allowed, and only counted."""
        self.rounds: Counter[str] = Counter()
        """How many rounds of its loop each worker has begun."""
        self._runs: dict[tuple[str, int], Run] = {}
        self._clock = clock
        self._model = model
        self._findings = findings

    def name(self, delivery: Delivery) -> str:
        """Name a delivery for the journal. Tokens are not used, because they may be random."""
        run = self._runs.get((delivery.job_id, delivery.token))
        return f"{delivery.job_id} #{run.number if run else '?'}"

    def record_delivery(self, delivery: Delivery, worker: str) -> None:
        """Record a delivery to a worker."""
        self._runs[delivery.job_id, delivery.token] = Run(len(self._runs) + 1, worker)

    def record_start(self, worker: str, delivery: Delivery) -> None:
        """Record and check that a worker starts a delivery."""
        now = self._clock.now()
        run = self._runs.get((delivery.job_id, delivery.token))
        job = self._model.jobs.get(delivery.job_id)
        self.started += 1
        if run is None or run.worker != worker:
            self._add_violation(f"was started by {worker}, which never got it", delivery)
            return
        if run.started:
            self._add_violation(f"was started twice by {worker}", delivery)
        if run.lost_in_round is not None and run.lost_in_round < self.rounds[worker]:
            self._add_violation(f"was started by {worker}, which knew its lease was lost", delivery)
        if run.settled:
            self._add_violation(f"was started by {worker} after its settlement", delivery)
        run.started = True
        current = job if job is not None and job.token == delivery.token else None
        if current is not None and current.is_expired(now):
            text = f"was started by {worker} after its expiry"
            self._findings.add("expiry", text, delivery.job_id)
        self.stale_starts += current is None or not current.is_held(now)

    def record_end(self, delivery: Delivery, *kinds: type[Settlement]) -> None:
        """Record that a task has finished, and the settlement types that are valid for it."""
        run = self._runs.get((delivery.job_id, delivery.token))
        if run is not None:
            run.valid_settlements = frozenset(kinds)

    def record_settlement(self, settlement: Settlement) -> None:
        """Record a settlement. A worker may repeat it, but must not change its type."""
        delivery = settlement.delivery
        run = self._runs.get((delivery.job_id, delivery.token))
        if run is None:
            return
        run.settled.add(type(settlement))
        if len(run.settled) > 1:
            kinds = sorted(kind.__name__ for kind in run.settled)
            self._add_violation(f"was settled as {' and '.join(kinds)}", delivery)
        if run.valid_settlements is not None and type(settlement) not in run.valid_settlements:
            self._add_violation(
                f"was settled as {type(settlement).__name__}, contrary to its outcome", delivery
            )

    def record_lost_leases(self, deliveries: Collection[Delivery]) -> None:
        """Record that the store reported these leases to their worker as lost."""
        for delivery in deliveries:
            run = self._runs.get((delivery.job_id, delivery.token))
            if run is not None:
                run.lost_in_round = self.rounds[run.worker]

    def _add_violation(self, text: str, delivery: Delivery) -> None:
        self._findings.add("run", text, delivery.job_id)

"""Compare a store's answers with the model."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Sequence

from taskmq.base.clock import Clock
from taskmq.jobs.deliveries import is_lost_in_a_crash
from taskmq.records import Dropped
from taskmq.states import TERMINAL
from taskmq.transport import Delivery, Exchange, Reservation, Settlement

from .findings import Findings
from .job import UNSTARTED, Job
from .journal import Journal
from .model import Model
from .rules import Rule
from .run_tracker import RunTracker

__all__ = ["ModelChecker", "open_queues_of"]

TIME_TOLERANCE = 1e-6


class ModelChecker:
    """Applies each exchange to the model, and records where the store differs."""

    def __init__(self, clock: Clock, journal: Journal) -> None:
        self.clock = clock
        self.journal = journal
        self.model = Model()
        self.findings = Findings(journal)
        self.runs = RunTracker(clock, self.model, self.findings)
        self.max_time = -math.inf
        """The latest time that the clock showed before it was set back. A store may still treat
        jobs that were due by then as due.
        """

    def expect(
        self, operation: str, found: object, expected: object, rule: Rule = "answer"
    ) -> None:
        self.findings.expect(operation, found, expected, rule)

    def is_ambiguous(self, queues: Collection[str]) -> bool:
        """Whether some job was due before the clock was set back."""
        now = self.clock.now()
        if self.max_time <= now:
            return False
        return any(
            now < job.visible_at <= self.max_time
            for job in self.model.jobs.values()
            if job.state in UNSTARTED and job.envelope.queue in queues
        )

    def required_drops(self, dropped: Sequence[Dropped]) -> list[tuple[str, str]]:
        """The dropped jobs that a store must report, sorted. This excludes jobs of a workflow that
        failed fast: if their lease expired in the same step, they may have been revoked afterwards.
        """
        reported = [each for each in dropped if each.job_id not in self.model.failed_fast_ids]
        return sorted((each.job_id, each.reason) for each in reported)

    # -- an exchange ---------------------------------------------------------------------------

    def check_exchange(
        self, settlements: Sequence[Settlement], reservation: Reservation | None, answer: Exchange
    ) -> None:
        now = self.clock.now()
        self._check_settled(settlements, list(answer.settled))
        if reservation is None:
            self.expect("an exchange that reserves nothing", len(answer.deliveries), 0)
            return
        ended = self.model.sweep(reservation.queues, now, answer.dropped)
        self.expect(
            "exchange (dropped)", self.required_drops(answer.dropped), self.required_drops(ended)
        )
        self._check_deliveries(reservation, answer.deliveries)
        if not self.is_ambiguous(reservation.queues):
            self._check_hints(reservation, answer)

    def _check_settled(self, settlements: Sequence[Settlement], answers: Sequence[object]) -> None:
        now = self.clock.now()
        expected = [self.model.settle(settlement, now) for settlement in settlements]
        if list(answers) != expected:
            named = [(each.delivery.job_id, type(each).__name__) for each in settlements]
            text = f"settling {named} gave {answers}, not {expected}"
            self.findings.add("settled", text)
        for settlement in settlements:
            self.runs.record_settlement(settlement)

    def _check_deliveries(self, reservation: Reservation, deliveries: Sequence[Delivery]) -> None:
        now = self.clock.now()
        if len(deliveries) > reservation.limit:
            text = f"{len(deliveries)} deliveries where {reservation.limit} were asked"
            self.findings.add("answer", text)
        taken: Counter[str] = Counter()
        for delivery in deliveries:
            problem = self._delivery_violation(reservation, delivery, taken)
            if problem is not None:
                rule, text = problem
                message = f"was delivered to {reservation.worker} {text}"
                self.findings.add(rule, message, delivery.job_id)
                return
            taken[delivery.queue] += 1
            self.model.deliver(delivery, reservation.worker, now + reservation.lease, now)
            self.runs.record_delivery(delivery, reservation.worker)
            for rule, text in self.model.jobs[delivery.job_id].delivery_differences(delivery):
                self.findings.add(rule, text, delivery.job_id)
        left = self.model.ready(open_queues_of(reservation, taken), now)
        waiting = self.model.waiting(open_queues_of(reservation, taken), now)
        is_cut = _is_cut(reservation, deliveries, waiting)
        if left and len(deliveries) < reservation.limit and not is_cut:
            names = ", ".join(job.id for job in left)
            text = f"{len(left)} ready jobs were not delivered: {names}"
            self.findings.add("due", text, left[0].id)

    def _check_hints(self, reservation: Reservation, answer: Exchange) -> None:
        """Check the hints about remaining work: ``waiting_priority`` and ``next_due_at``."""
        now = self.clock.now()
        taken = Counter(delivery.queue for delivery in answer.deliveries)
        open_queues = open_queues_of(reservation, taken)
        top = _top_priority(self.model.ready(open_queues, now))
        top_waiting = _top_priority(self.model.waiting(open_queues, now))
        if answer.waiting_priority not in (top, top_waiting):
            # A value between the two is valid: a job that a limit blocks may still count as ready.
            reported = answer.waiting_priority
            if (
                reported is None
                or top_waiting is None
                or (top is not None and reported < top)
                or reported > top_waiting
            ):
                self.expect("exchange (waiting_priority)", reported, top)
        reported_due = answer.next_due_at
        if (
            reported_due == now
            and top_waiting is not None
            and reservation.is_cut_at(len(answer.deliveries))
        ):
            return
        due = self.model.next_due_at(reservation.queues, now)
        if self._has_limits(reservation.queues):
            # Stores check a limit only when a job is next to be delivered, so they know nothing
            # about the limits of other jobs.
            unpaused = [queue for queue in open_queues if queue not in self.model.flow.paused]
            due = self.model.next_due_at(unpaused, now)
            full = len(answer.deliveries) >= reservation.limit
            if (
                due is not None
                and not full
                and (reported_due is None or reported_due > due + TIME_TOLERANCE)
            ):
                self.findings.add("due", f"next_due_at is {reported_due}, later than {due}")
        elif not _same_instant(reported_due, due):
            self.findings.add("due", f"next_due_at is {reported_due}, not {due}")

    def _has_limits(self, queues: Collection[str]) -> bool:
        return any(
            job.envelope.limits and job.state in UNSTARTED and job.envelope.queue in queues
            for job in self.model.jobs.values()
        )

    # -- one delivery --------------------------------------------------------------------------

    def _delivery_violation(
        self, reservation: Reservation, delivery: Delivery, taken: Counter[str]
    ) -> tuple[Rule, str] | None:
        job = self.model.jobs.get(delivery.job_id)
        if job is None:
            cause = self.model.deleted.get(delivery.job_id)
            return "lost", f"though {f'{cause} deleted it' if cause else 'nobody enqueued it'}"
        problem = self._eligibility_violation(job)
        if problem is not None:
            return problem
        queue = job.envelope.queue
        if queue not in reservation.queues:
            return "answer", f"which does not work on queue {queue}"
        if taken[queue] >= reservation.quotas.get(queue, math.inf):
            return "answer", f"beyond the quota of queue {queue}"
        if delivery.token in job.tokens:
            return "one-holder", "with the token of an earlier delivery"
        return self._order_violation(job, open_queues_of(reservation, taken))

    def _eligibility_violation(self, job: Job) -> tuple[Rule, str] | None:
        now = self.clock.now()
        if job.is_running:
            return "one-holder", f"while {job.worker} has it, until {job.lease_until}"
        if job.state in TERMINAL:
            return "settled", f"though it is {job.state}"
        if job.is_expired(now):
            return "expiry", f"at {now}, though it expired at {job.envelope.expires_at}"
        if job.state not in UNSTARTED:
            return "dependencies", f"while it is {job.state}"
        if job.visible_at > max(now, self.max_time):
            return "due", f"{job.visible_at - now:g} s early"
        if job.envelope.queue in self.model.flow.paused:
            return "pause", f"though queue {job.envelope.queue} is paused"
        limit = self.model.flow.blocking_limit(job, now)
        if limit is not None:
            return "limit", f"beyond its {limit.kind} limit {limit.key}"
        if (first := self.model.flow.waits_for(job)) is not None:
            return "order", f"before {first.id}, the first job of its key, which is {first.state}"
        return None

    def _order_violation(self, job: Job, queues: Collection[str]) -> tuple[Rule, str] | None:
        for other in self.model.ready(queues, self.clock.now()):
            problem = _overtakes(job, other)
            if problem is not None:
                return problem
        return None


def _overtakes(job: Job, other: Job) -> tuple[Rule, str] | None:
    """The violation if ``job`` was delivered while ``other`` should have been first."""
    if other.envelope.priority > job.envelope.priority:
        mine, its = job.envelope.priority, other.envelope.priority
        return "priority", f"with priority {mine} before {other.id} with {its}"
    if other.subqueue == job.subqueue and other.position < job.position:
        if other.turn is not None and other.turn.rank > 0:
            return "turn", f"before {other.id}, whose turn it is"
        return "fifo", f"before {other.id}, which was enqueued earlier"
    return None


def open_queues_of(reservation: Reservation, taken: Counter[str]) -> list[str]:
    """The queues whose quota is not used up."""
    quotas = reservation.quotas
    return [queue for queue in reservation.queues if taken[queue] < quotas.get(queue, math.inf)]


def _is_cut(reservation: Reservation, deliveries: Sequence[Delivery], left: Sequence[Job]) -> bool:
    """Whether a due job may have ended the reservation, for lack of a free slot."""
    return reservation.is_cut_at(len(deliveries)) and any(
        is_lost_in_a_crash(job.envelope.ack, job.envelope.max_deliveries) for job in left
    )


def _top_priority(jobs: Sequence[Job]) -> int | None:
    return max((job.envelope.priority for job in jobs), default=None)


def _same_instant(one: float | None, other: float | None) -> bool:
    if one is None or other is None:
        return one is other
    return math.isclose(one, other, rel_tol=0, abs_tol=TIME_TOLERANCE)

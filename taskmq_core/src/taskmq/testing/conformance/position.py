"""Cases for the optional `taskmq.transport.QueuePositions`."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.jobs.limits import Fair, Limit
from taskmq.transport import Ack, RetryLater, queue_position

from .case import optional_case
from .checks import equal
from .subject import FAILURE, Subject

case = optional_case(lambda store: queue_position(store, "unknown"))


def _positions(subject: Subject, ids: Sequence[str]) -> list[int | None]:
    return [queue_position(subject.transport, job_id) for job_id in ids]


def _check_against_deliveries(subject: Subject, ids: Sequence[str]) -> None:
    positions = _positions(subject, ids)
    order = [subject.take().job_id for _ in ids]
    equal(positions, list(map(order.index, ids)), "positions")


@case("fifo", "global_priority")
def positions_are_the_order_of_delivery(subject: Subject) -> None:
    """That includes priorities, retries and jobs that have just become due."""
    retried, soon = subject.take(subject.add()), subject.clock.now() + 5
    ids = [subject.add(priority=each, eta=eta) for each in (0, -2, 3) for eta in (soon, None, soon)]
    ids += subject.add_many(3)
    subject.add(queue="other", priority=9)
    subject.add(eta=soon + 1, priority=9)
    subject.done(RetryLater(retried, delay=1, failure=FAILURE))
    subject.clock.advance(5)
    _check_against_deliveries(subject, [retried.job_id, *ids])


@case("fifo", "global_priority", "priority_aging")
def positions_follow_aged_priorities(subject: Subject) -> None:
    """Older jobs of a lower priority are ahead, and newer ones of a higher priority may not be."""
    ids = [subject.add(priority=2, eta=subject.clock.now() + 175)]
    for _ in range(3):
        ids += [subject.add(priority=each) for each in (-2, 0, 0, 1)]
        subject.clock.advance(60)
    positions = [queue_position(subject.transport, job_id, 60.0) for job_id in ids]
    order = [subject.take(aging=60.0).job_id for _ in ids]
    equal(positions, list(map(order.index, ids)), "positions")
    equal(queue_position(subject.transport, ids[0], 60.0), None, "the position of a running job")


@case("fifo", "fair_turns")
def positions_follow_fair_turns(subject: Subject) -> None:
    """A later job of another key can be ahead."""
    _check_against_deliveries(subject, [subject.add(fair=Fair(key)) for key in "aaabbc"])


@case()
def only_ready_jobs_have_a_position(subject: Subject) -> None:
    """The jobs of a paused queue keep theirs."""
    running, done = subject.hold(subject.add_many(2))
    subject.done(Ack(done))
    delayed, ready = subject.add(eta=subject.clock.now() + 5), subject.add()
    subject.transport.pause("q", by="test")
    ids = [running.job_id, done.job_id, delayed, "unknown", ready]
    equal(_positions(subject, ids), [None, None, None, None, 0], "positions")


@case("limits", "dependencies")
def held_and_waiting_jobs_are_not_counted(subject: Subject) -> None:
    """They have no position, and are not ahead of any job."""
    ids = subject.add_many(2, limits=(Limit("concurrency", "k", 1),), feeds=True)
    ids += [subject.add(after=ids), subject.add()]
    equal(_positions(subject, ids), [0, None, None, 1], "positions")

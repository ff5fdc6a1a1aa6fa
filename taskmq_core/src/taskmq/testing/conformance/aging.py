"""Cases for priorities that rise while a job waits."""

from __future__ import annotations

from collections import Counter
from typing import Any

from taskmq.jobs.limits import Fair, Limit
from taskmq.transport import Ack, Release, Reservation, RetryLater

from .case import case
from .checks import equal
from .subject import FAILURE, Subject

AGING = "priority_aging", "global_priority", "fifo"
MINUTE = 60.0


def _drain(subject: Subject, limit: int = 1, **how: Any) -> list[str]:
    ran: list[str] = []
    while deliveries := subject.reserve(limit, aging=MINUTE, **how):
        ran += [delivery.job_id for delivery in deliveries]
        subject.settle(*map(Ack, deliveries))
    return ran


@case(*AGING)
def job_gains_a_level_for_each_full_interval(subject: Subject) -> None:
    """Singly or in a batch, in one queue or two, jobs come by level and then the oldest first."""
    for limit, other in ((1, "q"), (9, "q"), (1, "r"), (2, "r")):
        old = subject.add(priority=-1)
        subject.clock.advance(MINUTE * 3 - 1)
        new = subject.add(priority=-1)
        one, two = (subject.add(queue=other, priority=priority) for priority in (1, 2))
        equal(_drain(subject, limit, queues=("q", "r")), [two, old, one, new], "the order")


@case(*AGING)
def aged_job_overtakes_the_highest_priority(subject: Subject) -> None:
    """It keeps its own priority, and its age after a release; without aging, it comes last."""
    old = subject.add(priority=-9)
    subject.clock.advance(MINUTE * 18)
    urgent = subject.add(priority=9)
    subject.done(Release(subject.take(urgent)))
    answer = subject.exchange(aging=MINUTE)
    equal([(d.job_id, d.priority) for d in answer.deliveries], [(old, -9)], "the deliveries")
    equal(answer.waiting_priority, 9, "the waiting priority")
    subject.done(Release(answer.deliveries[0]))
    equal(_drain(subject), [old, urgent], "the order")


@case(*AGING, "dependencies")
def job_ages_only_from_when_it_is_due(subject: Subject) -> None:
    """A delay, a retry's backoff and the wait for a dependency do not count."""
    parent, retried = subject.hold(subject.add_many(2), lease=MINUTE * 20)
    subject.done(RetryLater(retried, MINUTE * 10, FAILURE))
    delayed = subject.add(eta=subject.clock.now() + MINUTE * 10)
    child = subject.add(after=[parent.job_id])
    subject.clock.advance(MINUTE * 10)
    subject.done(Ack(parent))
    urgent = subject.add(priority=1)
    equal(_drain(subject), [urgent, retried.job_id, delayed, child], "the order")


@case(*AGING)
def job_that_has_just_become_due_hides_no_older_one(subject: Subject) -> None:
    """It stays ahead of the jobs of its priority, so it takes their level."""
    delayed, old = subject.add(eta=subject.clock.now() + MINUTE * 5), subject.add()
    subject.clock.advance(MINUTE * 5)
    urgent = subject.add(priority=3)
    equal(_drain(subject), [delayed, old, urgent], "the order")


@case(*AGING, "weighted_turns")
def aged_queues_keep_their_weights_quotas_and_pauses(subject: Subject) -> None:
    """Queues whose jobs are equally old take turns; a batch is filled beyond a used-up quota."""
    weights = {"a": 3, "b": 1, "paused": 1, "urgent": 1}
    for queue in ("a", "b", "paused"):
        subject.add_many(8, queue=queue)
    subject.transport.pause("paused", by="test")
    subject.clock.advance(MINUTE * 5)
    subject.add_many(8, queue="urgent", priority=1)
    subject.add(queue="a")
    got = subject.reserve(8, queues=weights, aging=MINUTE)
    equal(Counter(d.queue for d in got), Counter(a=6, b=2), "the turns")
    wanted = Reservation(
        queues=weights, worker="w", lease=MINUTE, limit=20, quotas={"a": 1, "b": 2}, aging=MINUTE
    )
    got = list(subject.transport.reserve(wanted))
    equal(Counter(d.queue for d in got), Counter(a=1, b=2, urgent=8), "the jobs within quotas")


@case(*AGING, "fair_turns")
def aged_jobs_keep_their_fair_turns(subject: Subject) -> None:
    """Keys take turns within a priority, at the level of the oldest."""
    first, second = subject.add_many(2, fair=Fair("big"))
    subject.clock.advance(MINUTE * 5)
    small, urgent = subject.add(fair=Fair("small")), subject.add(priority=1)
    equal(_drain(subject), [first, small, second, urgent], "the order")


@case(*AGING, "limits")
def job_ages_behind_a_limit(subject: Subject) -> None:
    """Urgent jobs that keep a concurrency or rate limit busy do not starve it."""
    for limit in (Limit("concurrency", "api"), Limit("rate", "api", per=MINUTE)):
        subject.add(limits=(limit,))
        ran: list[int] = []
        while len(ran) < 4:
            subject.add(limits=(limit,), priority=3)
            (delivery,) = subject.reserve(9, aging=MINUTE, lease=MINUTE * 2)
            ran.append(delivery.priority)
            subject.clock.advance(MINUTE)
            subject.done(Ack(delivery))
        equal(ran, [3, 3, 3, 0], f"the priorities that ran under a {limit.kind} limit")
        subject.transport.purge("q")


@case(*AGING, "weighted_turns")
def many_queues_are_served_by_level_and_in_turn(subject: Subject) -> None:
    """That also holds for jobs that arrive, or reach the head of a queue, between reservations."""
    queues = [f"q{number:02}" for number in range(20)]
    oldest = subject.add(queue="q13", priority=-1)
    subject.clock.advance(MINUTE * 3)
    old = [subject.add(queue=queue) for queue in queues]
    subject.clock.advance(MINUTE * 2)
    new = [subject.add(queue=queue, priority=1) for queue in queues]
    equal(subject.take(queues=queues, aging=MINUTE).job_id, oldest, "the first job")
    urgent = subject.add(queue="q07", priority=3)
    equal(subject.take(queues=queues, aging=MINUTE).job_id, urgent, "the job that has arrived")
    batch = [each.job_id for each in subject.reserve(5, queues=queues, aging=MINUTE)]
    ran = batch + _drain(subject, queues=queues)
    equal((set(ran[:20]), set(ran[20:])), (set(old), set(new)), "the two levels")
    equal(batch, old[:5], "the first turns")

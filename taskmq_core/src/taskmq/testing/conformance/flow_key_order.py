"""Cases for the order of the jobs of an ordered key."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from taskmq.jobs.envelope import Sealed
from taskmq.jobs.limits import Capacity, Fair, Limit, Unique, UniqueUntil
from taskmq.records import Held, JobFilter
from taskmq.transport import (
    Ack,
    DeadLetter,
    Defer,
    Delegate,
    Delivery,
    Expire,
    Nack,
    Release,
    RetryLater,
    Revoke,
    Settlement,
)

from .case import case
from .checks import equal, holds
from .subject import FAILURE, LEASE, Subject

KEY = Limit("concurrency", "account", ordered=True)
ORDERED = (KEY,)
HOLDING = (replace(KEY, hold=True),)
OTHER = (replace(KEY, key="other"),)


def _only(subject: Subject, job_id: str) -> Delivery:
    deliveries = subject.reserve(9, queues=("q", "r"))
    equal([each.job_id for each in deliveries], [job_id], "the jobs that may run")
    return deliveries[0]


def _run_in_order(subject: Subject, *job_ids: str) -> None:
    for job_id in job_ids:
        subject.done(Ack(_only(subject, job_id)))


def _fail(subject: Subject, job_id: str) -> None:
    """Dead-letter a job after a retry, which moves it to the end of its queue."""
    subject.done(RetryLater(_only(subject, job_id), 0.0, FAILURE))
    subject.done(DeadLetter(_only(subject, job_id), "error", FAILURE))


@case("ordered")
def order_spans_tasks_queues_and_priorities(subject: Subject) -> None:
    """Neither a priority, a queue nor a fair turn lets a job pass an earlier one of its key."""
    fair = Fair("tenant") if subject.transport.capabilities.fair_turns else None
    jobs = [
        subject.add(limits=ORDERED, priority=-3, result_ttl=0.0),
        subject.add("other.task", "r", limits=ORDERED, priority=5),
        *subject.add_many(2, limits=ORDERED, fair=fair),
        subject.add(limits=ORDERED),
    ]
    subject.idle(queues=("r",))
    subject.idle(jobs=jobs[1:])
    _run_in_order(subject, *jobs)


@case("ordered", "steps")
def job_keeps_its_key_while_it_waits(subject: Subject) -> None:
    """Through every kind of delay, only other keys go on."""
    first = subject.add(limits=ORDERED, eta=subject.clock.now() + 5)
    second = subject.add(limits=ORDERED, priority=5)
    subject.idle()
    subject.clock.advance(5)
    delays: list[Callable[[Delivery], Settlement]] = [
        lambda delivery: Defer(delivery, 5.0, behind=True),
        lambda delivery: Defer(delivery, 5.0, park="unknown_task", park_ttl=600.0),
        lambda delivery: Defer(delivery, 5.0, suspends=True),
        lambda delivery: RetryLater(delivery, 5.0, FAILURE),
        lambda delivery: Nack(delivery, 5.0),
    ]
    subject.done(Release(_only(subject, first)))
    for delay in delays:
        subject.done(delay(_only(subject, first)))
        _run_in_order(subject, subject.add(limits=OTHER))
        subject.clock.advance(5)
    _only(subject, first)
    subject.clock.advance(LEASE + 1)
    _run_in_order(subject, first, second)


@case("ordered")
def held_job_names_the_first_of_its_key(subject: Subject) -> None:
    """`Held.waits_for` follows the key's first job."""
    first, second, third = subject.add_many(3, limits=ORDERED)
    equal(subject.record(first).held, None, "what holds the first job")
    equal(subject.record(third).held, Held(limit=KEY, waits_for=first), "what holds the third")
    _run_in_order(subject, first)
    (found,) = subject.transport.find(JobFilter(ids=(third,)))
    equal(found.held, Held(limit=KEY, waits_for=second), "what holds it then")


@case("ordered")
def every_ending_lets_the_next_job_go(subject: Subject) -> None:
    """A job that is purged, revoked, expired or dead-lettered gives up its key."""
    subject.add(queue="r", limits=ORDERED)
    revoked = subject.add(limits=ORDERED)
    subject.add(limits=ORDERED, expires_at=subject.clock.now() + 5)
    jobs = subject.add_many(4, limits=ORDERED, ack="on_receipt")
    last = subject.add(limits=ORDERED)
    subject.transport.purge("r")
    equal(subject.record(revoked).held, None, "what holds the job behind a purged one")
    subject.transport.revoke([revoked])
    subject.clock.advance(5)
    running = _only(subject, jobs[0])
    subject.transport.revoke([jobs[0]])
    subject.idle()
    subject.done(Revoke(running))
    subject.done(Expire(_only(subject, jobs[1])))
    subject.done(DeadLetter(_only(subject, jobs[2]), "error", FAILURE))
    _only(subject, jobs[3])
    subject.clock.advance(LEASE + 1)
    _run_in_order(subject, last)


@case("ordered", "capacity")
def dropped_job_lets_the_next_one_go(subject: Subject) -> None:
    """A full queue drops the first job of a key, and the others keep their order."""
    _, second = subject.add_many(2, limits=ORDERED)
    third = replace(subject.job(limits=ORDERED), capacity=Capacity(2, "drop_oldest"))
    subject.transport.enqueue([third])
    _run_in_order(subject, second, third.envelope.id)


@case("ordered")
def replayed_jobs_follow_the_one_that_has_started(subject: Subject) -> None:
    """Dead letters get their positions back, but do not interrupt a job between two attempts."""
    first, second, started, last = subject.add_many(4, limits=ORDERED)
    _fail(subject, first)
    _fail(subject, second)
    running = _only(subject, started)
    subject.transport.replay([second, first], {})
    subject.idle()
    subject.done(RetryLater(running, 5.0, FAILURE))
    subject.idle()
    subject.clock.advance(5)
    _run_in_order(subject, started, first, second, last)


@case("ordered")
def holding_dead_letter_keeps_its_key(subject: Subject) -> None:
    """With `Limit.hold`, the next job waits until the dead letter is replayed or deleted."""
    replayed, deleted, last = subject.add_many(3, limits=HOLDING)
    _fail(subject, replayed)
    subject.idle()
    equal(subject.record(last).held, Held(limit=HOLDING[0], waits_for=replayed), "what holds it")
    subject.transport.replay([replayed], {})
    _run_in_order(subject, replayed)
    _fail(subject, deleted)
    subject.idle()
    subject.transport.bury([deleted])
    _run_in_order(subject, last)


@case("ordered")
def job_with_a_new_key_leaves_the_old_one(subject: Subject) -> None:
    """A retry or a replay may give a job another key, or none."""
    for limits in (OTHER, ()):
        retried, replayed, last = subject.add_many(3, limits=HOLDING)
        edited = {id: subject.job(id=id, queue="s", limits=limits) for id in (retried, replayed)}
        subject.done(RetryLater(_only(subject, retried), 0.0, FAILURE, edited[retried]))
        _fail(subject, replayed)
        subject.transport.replay([replayed], {replayed: edited[replayed]})
        _run_in_order(subject, last)
        for job_id in edited:
            subject.done(Ack(subject.take(job_id, queues=("s",))))


@case("ordered")
def unordered_job_shares_only_the_limit(subject: Subject) -> None:
    """It never runs beside an ordered job of its key, and does not wait for the order."""
    first, _ = subject.add_many(2, limits=ORDERED)
    running = _only(subject, first)
    unordered = subject.add(limits=(replace(KEY, ordered=False),))
    subject.idle()
    subject.done(RetryLater(running, 5.0, FAILURE))
    running = _only(subject, unordered)
    subject.clock.advance(5)
    subject.idle()
    subject.done(Ack(running))
    _only(subject, first)


@case("ordered", "workflow_pauses")
def job_keeps_its_key_behind_other_gates(subject: Subject) -> None:
    """A rate limit, a paused queue and a paused workflow delay the whole key."""
    rate = Limit("rate", "slow", 1, 8.0)
    _run_in_order(subject, subject.add(limits=(rate,)))
    first = subject.add(queue="r", limits=(KEY, rate), workflow="flow")
    second = subject.add(limits=ORDERED)
    subject.idle(queues=("q", "r"))
    subject.clock.advance(8)
    subject.transport.pause_workflow("flow", by="ann")
    subject.idle(queues=("q", "r"))
    subject.transport.pause("r", by="ann")
    subject.transport.resume_workflow("flow")
    subject.idle(queues=("q", "r"))
    subject.transport.resume("r")
    _run_in_order(subject, first, second)


@case("ordered", "dependencies")
def job_keeps_its_place_while_it_waits_for_dependencies(subject: Subject) -> None:
    """It gives the place up when it is skipped, and gets it back with the replay."""
    needed = subject.add()
    first = subject.add(limits=ORDERED, after=[needed])
    second, third = subject.add_many(2, limits=ORDERED)
    _fail(subject, needed)
    _run_in_order(subject, second)
    subject.transport.replay([needed], {})
    _run_in_order(subject, needed, first, third)


@case("ordered", "workflows")
def child_passes_a_job_that_waits_for_dependencies(subject: Subject) -> None:
    """That job may be waiting for the child. A child passes no other first job."""
    parent = subject.take(subject.add())
    earlier = subject.add(limits=ORDERED)
    waiting = subject.add(limits=ORDERED, after=[parent.job_id])
    last = subject.add(limits=ORDERED)
    child = subject.job(limits=(replace(KEY, child=True),))
    subject.done(Ack(parent, spawn=[child]))
    _run_in_order(subject, earlier, child.envelope.id, waiting, last)


@case("ordered", "workflows")
def replaced_job_keeps_its_key_for_its_children(subject: Subject) -> None:
    """Jobs with `Limit.parent` run in their own order, before the parent's successor."""
    parent, last = subject.add_many(2, limits=ORDERED)
    children = [subject.job(limits=(replace(KEY, child=True, parent=parent),)) for _ in range(2)]
    one, two = (each.envelope.id for each in children)
    subject.done(Delegate(_only(subject, parent), children, two))
    _run_in_order(subject, one, two, last)


@case("ordered", "wakeups")
def next_job_wakes_the_workers_of_its_queue(subject: Subject) -> None:
    """Deleting a dead letter that holds a key signals the queue of the next job."""
    first = subject.add(limits=HOLDING)
    subject.add(queue="s", limits=HOLDING)
    _fail(subject, first)
    listener = subject.transport.listen(["s"])
    try:
        listener.clear()
        subject.open().bury([first])
        holds(listener.wait(30.0), "a wake-up for the next job")
    finally:
        listener.close()


def _calls(subject: Subject, *names: str, until: UniqueUntil = "started") -> list[Sealed]:
    """Ordered calls with these unique keys, or without one for an empty name."""
    keys = (Unique(name, until) if name else None for name in names)
    return [subject.job(limits=ORDERED, unique=key) for key in keys]


def _send_singly(subject: Subject, calls: list[Sealed]) -> list[str]:
    return [subject.transport.enqueue([call])[0].job_id for call in calls]


@case("ordered", "unique")
def ordered_call_is_merged_only_into_the_last_job(subject: Subject) -> None:
    """A call overtakes no job of its key, alone or in a batch, and its job takes the unique key."""
    for size in (1, 2, 3, 9):
        calls = _calls(subject, "on", "on", "off", "on", "on", "", "on", "on", "off")
        batches = (calls[start : start + size] for start in range(0, len(calls), size))
        got = [each.job_id for batch in batches for each in subject.transport.enqueue(batch)]
        expected = [calls[n].envelope.id for n in (0, 0, 2, 3, 3, 5, 6, 6, 8)]
        equal(got, expected, f"the jobs of calls in batches of {size}")
        equal(subject.add(unique=Unique("on")), expected[6], "the job of an unordered call")
        _run_in_order(subject, *dict.fromkeys(expected))


@case("ordered", "unique")
def started_job_absorbs_ordered_calls_until_another_follows_it(subject: Subject) -> None:
    """With ``until`` ``finished`` too, a call does not overtake a job that waits."""
    (first,) = _send_singly(subject, _calls(subject, "on", until="finished"))
    running = _only(subject, first)
    calls = _calls(subject, "on", "off", "on", until="finished")
    later = [call.envelope.id for call in calls[1:]]
    equal(_send_singly(subject, calls), [first, *later], "the jobs of the calls")
    subject.done(Ack(running))
    _run_in_order(subject, *later)


@case("ordered", "unique")
def only_unfinished_jobs_of_the_same_key_prevent_a_merge(subject: Subject) -> None:
    """A revoked job and another key's job do not count, and no call joins another key's job."""
    first, revoked = _send_singly(subject, _calls(subject, "on", "off"))
    subject.transport.revoke([revoked])
    subject.add(limits=OTHER)
    equal(_send_singly(subject, _calls(subject, "on")), [first], "the job of the call")
    holds(subject.add(limits=OTHER, unique=Unique("on")) != first, "another key gets its own job")

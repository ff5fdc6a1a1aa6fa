"""Cases for the optional `taskmq.transport.Rescheduling`."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from msgspec.structs import replace

from taskmq.jobs.deliveries import ON_HOLD
from taskmq.jobs.envelope import load
from taskmq.jobs.limits import Limit
from taskmq.states import JobState
from taskmq.transport import Ack, Defer, Delegate, RetryLater, reschedule

from .case import optional_case
from .checks import equal, holds
from .subject import FAILURE, Subject

case = optional_case(lambda store: reschedule(store, "unknown", 0.0))


def _move(subject: Subject, job_id: str, delay: float) -> None:
    holds(reschedule(subject.transport, job_id, subject.clock.now() + delay), "the job is moved")


def _refuse(subject: Subject, job_id: str, delay: float, what: str) -> None:
    before = subject.transport.get([job_id])
    equal(reschedule(subject.transport, job_id, subject.clock.now() + delay), False, what)
    equal(subject.transport.get([job_id]), before, f"the record of {what}")


def _runs_after(subject: Subject, job_id: str, delay: float) -> None:
    subject.clock.advance(delay - 1)
    subject.idle()
    subject.clock.advance(1)
    subject.done(Ack(subject.take(job_id)))


@case()
def a_job_moves_earlier_or_later(subject: Subject) -> None:
    """It runs once, at the new time, and the queue's counts follow."""
    ready, delayed = subject.add(), subject.add(eta=subject.clock.now() + 100)
    _move(subject, ready, 30)
    _move(subject, delayed, 10)
    (stats,) = subject.transport.stats(["q"])
    equal((stats.ready, stats.delayed), (0, 2), "ready and delayed jobs")
    _runs_after(subject, delayed, 10)
    _runs_after(subject, ready, 20)
    subject.clock.advance(100)
    subject.idle()


@case()
def only_the_eta_of_the_envelope_changes(subject: Subject) -> None:
    """The envelope gets the new time, from which workers measure the wait."""
    for job_id in (subject.add(args=["x" * 5000]), subject.add_many(60, args=[1])[30]):
        before = load(subject.record(job_id).envelope)
        _move(subject, job_id, 5)
        expected = replace(before, eta=subject.clock.now() + 5)
        equal(load(subject.record(job_id).envelope), expected, "the envelope")


@case("fifo")
def a_past_time_means_now(subject: Subject) -> None:
    """Each job keeps its place, and one that was due keeps its waiting time."""
    delayed, ready = subject.add(eta=subject.clock.now() + 100), subject.add()
    before = subject.record(ready)
    subject.clock.advance(5)
    _move(subject, ready, -60)
    _move(subject, delayed, -60)
    equal(subject.record(ready), before, "the job that was due")
    equal(subject.record(delayed).visible_at, subject.clock.now(), "visible_at")
    subject.take(delayed)


@case()
def running_finished_and_expiring_jobs_stay(subject: Subject) -> None:
    """A refused move changes nothing."""
    delivery = subject.take(subject.add())
    _refuse(subject, delivery.job_id, 5, "a running job")
    subject.done(Ack(delivery))
    _refuse(subject, delivery.job_id, 5, "a finished job")
    _refuse(subject, "unknown", 5, "an unknown job")
    _refuse(subject, subject.add(eta=ON_HOLD), 5, "a job from another store")
    expiring = subject.add(expires_at=subject.clock.now() + 10)
    _refuse(subject, expiring, 10, "a job that would expire")
    _move(subject, expiring, 9)
    _runs_after(subject, expiring, 9)


@case("steps", "workflows")
def jobs_that_wait_after_their_start_stay(subject: Subject) -> None:
    """A suspended job is not moved, nor is one that has delegated."""
    sleeping, delegating = subject.hold(subject.add_many(2))
    subject.done(Defer(sleeping, 100, suspends=True))
    other = subject.job()
    subject.done(Delegate(delegating, jobs=(other,), to=other.envelope.id))
    _refuse(subject, sleeping.job_id, 5, "a suspended job")
    _refuse(subject, delegating.job_id, 5, "a job that has delegated")


@case()
def a_retry_moves_and_keeps_its_attempt(subject: Subject) -> None:
    """The new time replaces the backoff."""
    job_id = subject.add()
    subject.done(RetryLater(subject.take(job_id), delay=100, failure=FAILURE))
    _move(subject, job_id, 5)
    equal(subject.expect(job_id, JobState.RETRYING, "after the move").attempt, 2, "attempt")
    _runs_after(subject, job_id, 5)


@case()
def a_moved_job_is_no_longer_parked(subject: Subject) -> None:
    """A new worker does not make it due, and it does not become a dead letter meanwhile."""
    job_id = subject.add()
    subject.done(Defer(subject.take(job_id), 5, "unknown_task", 10))
    _move(subject, job_id, 30)
    equal(subject.transport.unpark(["demo.task"]), 0, "unparked jobs")
    equal(subject.transport.stats(["q"])[0].parked, 0, "parked jobs")
    subject.clock.advance(20)
    subject.transport.maintain()
    _runs_after(subject, job_id, 10)


@case("dependencies")
def a_dependent_waits_for_its_dependency_and_its_new_time(subject: Subject) -> None:
    """The eta that it was submitted with no longer applies."""
    first = subject.take(subject.add(feeds=True))
    earlier = subject.add(after=[first.job_id], eta=subject.clock.now() + 100)
    later = subject.add(after=[first.job_id])
    _move(subject, earlier, 0)
    _move(subject, later, 20)
    subject.idle()
    subject.done(Ack(first))
    subject.done(Ack(subject.take(earlier)))
    _runs_after(subject, later, 20)


@case("limits")
def a_moved_job_leaves_its_lane_and_keeps_its_limit(subject: Subject) -> None:
    """The next held job takes its turn, and the limit is never exceeded."""
    first, held, last = subject.add_many(3, limits=(Limit("concurrency", "k", 1),))
    _move(subject, held, 20)
    _move(subject, first, 10)
    running = subject.take(last)
    _move(subject, first, 0)
    subject.idle()
    subject.done(Ack(running))
    subject.done(Ack(subject.take(first)))
    _runs_after(subject, held, 20)


@case("limits", "fifo")
def a_move_does_not_pass_a_rate_limit(subject: Subject) -> None:
    """An earlier time waits for the limit, and a later one delays no other job."""
    first, second, third = subject.add_many(3, limits=(Limit("rate", "k", 1, per=10),))
    subject.done(Ack(subject.take(first)))
    _move(subject, second, 0)
    subject.idle()
    _move(subject, second, 50)
    _runs_after(subject, third, 10)
    _runs_after(subject, second, 40)


@case("workflow_pauses")
def a_move_does_not_pass_a_pause(subject: Subject) -> None:
    """A job of a paused workflow waits for the resume and for its new time."""
    job_id = subject.add(workflow="w")
    subject.transport.pause_workflow("w", by="test")
    subject.idle()
    _move(subject, job_id, 5)
    subject.clock.advance(5)
    subject.idle()
    _move(subject, job_id, 5)
    subject.transport.resume_workflow("w")
    _runs_after(subject, job_id, 5)


@case()
def an_earlier_time_wakes_listeners(subject: Subject) -> None:
    """An idle worker learns of the new time."""
    job_id = subject.add(eta=subject.clock.now() + 100)
    with closing(subject.open().listen(["q"])) as listener:
        listener.clear()
        _move(subject, job_id, 5)
        holds(listener.wait(30), "the listener wakes")


@case()
def a_job_is_either_moved_or_reserved(subject: Subject) -> None:
    """When a move races with a reservation, exactly one of them gets the job."""
    ids, other, eta = subject.add_many(30), subject.open(), subject.clock.now() + 100
    with ThreadPoolExecutor(1) as thread:
        moved = thread.submit(lambda: [each for each in ids if reschedule(other, each, eta)])
        taken = [delivery.job_id for _ in ids for delivery in subject.reserve()]
        equal(sorted([*moved.result(), *taken]), sorted(ids), "moved and reserved jobs")


@case("ordered")
def a_moved_job_keeps_its_turn_in_an_ordered_key(subject: Subject) -> None:
    """It overtakes no earlier job of its key, and no later one overtakes it."""
    first, second, third = subject.add_many(3, limits=(Limit("concurrency", "k", 1, ordered=True),))
    _move(subject, first, 10)
    _move(subject, second, 20)
    _move(subject, third, 5)
    _move(subject, third, 0)
    _runs_after(subject, first, 10)
    _runs_after(subject, second, 10)
    subject.take(third)

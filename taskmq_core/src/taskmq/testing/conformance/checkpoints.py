"""Checkpoints: a job's own documents, suspension, and waking."""

from __future__ import annotations

from taskmq.jobs.documents import job_kind
from taskmq.jobs.envelope import DAY
from taskmq.jobs.limits import Limit, Unique
from taskmq.states import JobState
from taskmq.transport import (
    Ack,
    Checkpoints,
    DeadLetter,
    Defer,
    Delivery,
    LeaseStatus,
    Release,
    RetryLater,
    Settled,
    checkpoints_of,
)

from .case import case
from .checks import equal, holds
from .subject import FAILURE, LEASE, Subject
from .threads import together

HOUR = 3600.0


def _store(subject: Subject) -> Checkpoints:
    return checkpoints_of(subject.transport)


def _documents(subject: Subject, job_id: str) -> dict[str, bytes]:
    return {each.name: each.data for each in subject.transport.documents(job_kind(job_id))}


def _suspend(delivery: Delivery) -> Defer:
    return Defer(delivery, HOUR, suspends=True)


@case("steps")
def holder_writes_and_deletes_documents(subject: Subject) -> None:
    """A checkpoint creates, replaces and deletes, and reports a revocation."""
    delivery = subject.take(subject.add())
    first = _store(subject).checkpoint(delivery, {"a": b"1", "b": b"\0\xff", "é'": b""})
    subject.transport.revoke([delivery.job_id])
    second = _store(subject).checkpoint(delivery, {"a": b"2", "é'": None, "unknown": None})
    equal([first, second], [LeaseStatus.HELD, LeaseStatus.CANCEL_REQUESTED], "the statuses")
    equal(_documents(subject, delivery.job_id), {"a": b"2", "b": b"\0\xff"}, "the documents")


@case("steps")
def lost_lease_writes_nothing(subject: Subject) -> None:
    """A checkpoint is refused after a reclaim, and after the job has ended."""
    job_id = subject.add()
    stale = subject.take(job_id)
    subject.clock.advance(LEASE)
    current = subject.take(job_id)
    _store(subject).checkpoint(current, {"a": b"new"})
    equal(_store(subject).checkpoint(stale, {"a": b"old"}), LeaseStatus.LOST, "a stale checkpoint")
    subject.done(Ack(current))
    equal(_store(subject).checkpoint(current, {"a": None}), LeaseStatus.LOST, "a late checkpoint")
    equal(_documents(subject, job_id), {"a": b"new"}, "the documents")


@case("steps")
def progress_resets_reclaims_and_ends_the_expiry(subject: Subject) -> None:
    """A job that advances between its crashes is neither dead-lettered nor expired."""
    job_id = subject.add(max_deliveries=2, expires_at=subject.clock.now() + LEASE / 2)
    for number in range(4):
        _store(subject).checkpoint(subject.take(job_id), {str(number): b""})
        subject.clock.advance(LEASE)
    subject.take(job_id)
    subject.clock.advance(LEASE)
    subject.idle()
    subject.expect(job_id, JobState.FAILED, "after two crashes without progress in between")


@case("steps")
def documents_are_deleted_with_their_job(subject: Subject) -> None:
    """By retention, forget, bury and purge. A dead letter and its replay keep them."""
    ids = [subject.add(result_ttl=ttl) for ttl in (0.0, HOUR, 2 * DAY, DAY, DAY)]
    held = subject.hold(ids)
    for delivery in held:
        _store(subject).checkpoint(delivery, {"a": b"1"})
    subject.settle(*map(Ack, held[:3]), DeadLetter(held[3], "error", FAILURE), _suspend(held[4]))
    subject.transport.replay([ids[3]], {})
    subject.done(DeadLetter(subject.take(ids[3]), "error", FAILURE))
    subject.clock.advance(HOUR)
    subject.transport.maintain()
    kept = [bool(_documents(subject, job_id)) for job_id in ids]
    equal(kept, [False, False, True, True, True], "jobs with documents after an hour")
    subject.transport.forget([ids[2]])
    subject.transport.bury([ids[3]])
    subject.transport.purge("q")
    equal([_documents(subject, job_id) for job_id in ids], [{}] * 5, "documents at the end")


@case("steps")
def wake_ends_a_suspension(subject: Subject) -> None:
    """The job is delivered at once, as the same attempt."""
    job_id = subject.add()
    suspension = _suspend(subject.take(job_id))
    subject.done(suspension)
    equal(subject.settle(suspension), [Settled.REPEATED], "the repeated suspension")
    subject.idle()
    holds(_store(subject).wake(job_id, {"signal": b"1"}), "an unfinished job is woken")
    delivery = subject.take(job_id)
    equal((delivery.attempt, delivery.reclaims), (1, 0), "attempt and reclaims")


@case("steps")
def suspension_ends_at_its_deadline(subject: Subject) -> None:
    """Without a wake, it lasts as long as its delay."""
    job_id = subject.add()
    subject.done(_suspend(subject.take(job_id)))
    subject.clock.advance(HOUR - 1)
    subject.idle()
    subject.clock.advance(1)
    subject.take(job_id)


@case("steps")
def wake_of_a_running_job_cancels_one_suspension(subject: Subject) -> None:
    """It closes the gap between a job's last read and its suspension."""
    job_id = subject.add()
    delivery = subject.take(job_id)
    _store(subject).wake(job_id, {})
    equal(subject.transport.extend([delivery], LEASE), [LeaseStatus.HELD], "the lease")
    subject.done(_suspend(delivery))
    subject.done(_suspend(subject.take(job_id)))
    subject.idle()


@case("steps")
def wake_keeps_other_delays_unless_asked(subject: Subject) -> None:
    """A signal skips neither an eta, nor a retry's backoff, nor a plain deferral."""
    later = subject.add(eta=subject.clock.now() + HOUR)
    retried, deferred = subject.hold([subject.add(), subject.add()])
    ids = [later, retried.job_id, deferred.job_id]
    for job_id in ids:
        _store(subject).wake(job_id, {})
    subject.settle(RetryLater(retried, HOUR, FAILURE), Defer(deferred, HOUR))
    for job_id in ids:
        _store(subject).wake(job_id, {})
    subject.idle()
    for job_id in ids:
        _store(subject).wake(job_id, {}, any_delay=True)
    equal({each.job_id for each in subject.reserve(limit=9)}, set(ids), "the jobs that run now")


@case("steps")
def wake_adds_only_new_documents_to_unfinished_jobs(subject: Subject) -> None:
    """The first document of a name stays. A finished or unknown job gets none."""
    job_id = subject.add()
    _store(subject).wake(job_id, {"a": b"1"})
    _store(subject).wake(job_id, {"a": b"2", "b": b"2"})
    subject.done(Ack(subject.take(job_id)))
    answers = [_store(subject).wake(each, {"c": b"3"}) for each in (job_id, "unknown")]
    equal(answers, [False, False], "the answers for a finished and an unknown job")
    equal(_documents(subject, job_id), {"a": b"1", "b": b"2"}, "the documents")
    subject.transport.forget([job_id])
    equal([_documents(subject, each) for each in (job_id, "unknown")], [{}, {}], "what is left")


@case("steps")
def wake_is_never_lost_in_a_race_with_the_suspension(subject: Subject) -> None:
    """Whichever comes first, the job is visible afterwards."""
    job_id, other = subject.add(), checkpoints_of(subject.open())
    for _ in range(20):
        suspension = _suspend(subject.take(job_id))

        def race(number: int, suspension: Defer = suspension) -> None:
            if number:
                other.wake(job_id, {})
            else:
                subject.done(suspension)

        together(race, 2)
    subject.take(job_id)


@case("steps", "unique")
def suspended_job_has_started(subject: Subject) -> None:
    """It absorbs no call with its unique key, even after a release."""
    job_id = subject.add(unique=Unique("k"))
    subject.done(Defer(subject.take(job_id), 0.0, suspends=True))
    subject.done(Release(subject.take(job_id)))
    holds(subject.add(unique=Unique("k")) != job_id, "a call makes a new job")


@case("steps", "limits")
def suspended_job_gives_up_its_place_under_a_limit(subject: Subject) -> None:
    """Another job runs meanwhile, and the woken job waits for it."""
    first, second = subject.add_many(2, limits=(Limit("concurrency", "k"),))
    subject.done(_suspend(subject.take(first)))
    running = subject.take(second)
    _store(subject).wake(first, {})
    subject.idle()
    subject.done(Ack(running))
    subject.take(first)

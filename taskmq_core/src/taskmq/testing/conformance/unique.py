"""Unique keys: a call is merged into the waiting job with its key, which debouncing replaces."""

from __future__ import annotations

from typing import Any

from taskmq.errors import UnknownDependency
from taskmq.jobs.envelope import DAY, Sealed, load
from taskmq.jobs.limits import Fair, Limit, Unique
from taskmq.records import JobFilter
from taskmq.states import JobState
from taskmq.transport import Ack, DeadLetter, Enqueued, Release, RetryLater

from .case import case
from .checks import equal, holds, raises
from .subject import FAILURE, Subject
from .threads import together

KEY = Unique("shop-1")
UNTIL_FINISHED = Unique("shop-1", until="finished")
DELAY = 10.0


def _debounced(subject: Subject, *args: Any, max_wait: float = DAY, **fields: Any) -> Sealed:
    now = subject.clock.now()
    unique = Unique("shop-1", debounce=True, deadline=now + max_wait)
    return subject.job(args=list(args), unique=unique, eta=now + DELAY, **fields)


def _send(subject: Subject, *batch: Sealed) -> list[Enqueued]:
    return subject.transport.enqueue(batch)


@case("unique")
def call_is_merged_into_the_waiting_job(subject: Subject) -> None:
    """The second call stores nothing, and the job keeps the first call's arguments."""
    first = subject.add(unique=KEY, args=[1])
    second = subject.job(unique=KEY, args=[2])
    equal(_send(subject, second), [Enqueued(first, created=False)], "the answer")
    equal(subject.state(second.envelope.id), JobState.UNKNOWN, "state of the second id")
    (delivery,) = subject.reserve(limit=9)
    equal(bytes(load(delivery.envelope).args), b"[1]", "the arguments")


@case("unique")
def merged_job_takes_the_earlier_due_time(subject: Subject) -> None:
    """A later call delays nothing, and a call for now makes the job ready."""
    now = subject.clock.now()
    first = subject.add(unique=KEY, eta=now + DAY)
    equal(subject.add(unique=KEY, eta=now + DELAY), first, "the job of an earlier call")
    equal(subject.add(unique=KEY, eta=now + 2 * DAY), first, "the job of a later call")
    subject.idle()
    subject.clock.advance(DELAY)
    subject.done(Ack(subject.take(first)))
    batch = [subject.job(unique=KEY, eta=eta) for eta in (now + DAY, None, now + DAY)]
    _send(subject, *batch)
    subject.done(Ack(subject.take(batch[0].envelope.id)))
    subject.clock.advance(2 * DAY)
    subject.idle()


@case("unique")
def merged_call_does_not_shorten_a_retry_delay(subject: Subject) -> None:
    """Only a job that has not started becomes due earlier."""
    first = subject.add(unique=UNTIL_FINISHED)
    subject.done(RetryLater(subject.take(first), delay=DELAY, failure=FAILURE))
    equal(subject.add(unique=UNTIL_FINISHED), first, "the job of the call")
    subject.idle()


@case("unique", "limits")
def job_that_a_merge_makes_due_keeps_its_limits(subject: Subject) -> None:
    """It waits for a concurrency limit, and further calls do not hasten it past a rate limit."""
    limits = (Limit("concurrency", "k"),)
    running = subject.take(subject.add(limits=limits))
    first = subject.add(unique=KEY, limits=limits, eta=subject.clock.now() + DAY)
    subject.add(unique=KEY, limits=limits)
    subject.idle()
    subject.done(Ack(running))
    subject.done(Ack(subject.take(first)))
    limits = (Limit("rate", "k", 1, DELAY),)
    subject.done(Ack(subject.take(subject.add(limits=limits))))
    held = subject.add(unique=KEY, limits=limits, expires_at=subject.clock.now() + 1)
    subject.idle()
    equal(subject.add(unique=KEY, limits=limits), held, "the job of the call")
    subject.idle()
    subject.clock.advance(DELAY)
    subject.take(held)


@case("unique")
def merged_job_takes_the_later_expiry(subject: Subject) -> None:
    """A call is not lost because an earlier call expires."""
    now = subject.clock.now()
    first = subject.add(unique=KEY, expires_at=now + DELAY)
    for expires_at, expected in [(now + 1, now + DELAY), (now + DAY, now + DAY), (None, None)]:
        equal(subject.add(unique=KEY, expires_at=expires_at), first, "the job of the call")
        (record,) = subject.transport.get([first])
        equal(record and record.expires_at, expected, "the job's expiry")
    subject.add(unique=KEY, expires_at=now + 1)
    subject.clock.advance(2 * DAY)
    subject.transport.maintain()
    subject.take(first)


@case("unique")
def call_is_not_merged_into_an_excluded_job(subject: Subject) -> None:
    """The new job takes the key. Other jobs absorb the call as usual."""
    first = subject.add(unique=UNTIL_FINISHED)
    subject.take(first)
    unique = Unique("shop-1", until="finished", excluded=("other", first))
    second = subject.add(unique=unique)
    holds(second != first, "a call that excludes the running job makes a job")
    equal(subject.add(unique=UNTIL_FINISHED), second, "the job of a plain call")
    subject.take(second)
    equal(subject.add(unique=unique), second, "the job of a call that excludes another")


@case("unique")
def keys_are_separate_by_task_and_from_idempotency_keys(subject: Subject) -> None:
    """Another key, task or result lifetime, and an equal idempotency key, make other jobs."""
    ids = {
        subject.add(unique=KEY),
        subject.add(unique=Unique("shop-2")),
        subject.add("demo.other", unique=KEY),
        subject.add(key=KEY.key),
        subject.add(unique=Unique(KEY.key, result_ttl=0.0)),
    }
    equal(len(ids), 5, "stored jobs")


@case("unique")
def call_is_accepted_once_the_job_has_started(subject: Subject) -> None:
    """The new job takes the key, and keeps it when the first one returns for a retry."""
    first = subject.add(unique=KEY)
    delivery = subject.take(first)
    second = subject.add(unique=KEY)
    holds(second != first, "a call after the start makes a job")
    subject.done(RetryLater(delivery, delay=DELAY, failure=FAILURE))
    equal(subject.add(unique=KEY), second, "the job of a third call")


@case("unique")
def released_job_absorbs_calls_again(subject: Subject) -> None:
    """A job that a worker gave back unstarted is still waiting to start."""
    first = subject.add(unique=KEY)
    subject.done(Release(subject.take(first)))
    equal(subject.add(unique=KEY), first, "the job of the second call")


@case("unique")
def key_can_last_until_the_job_ends(subject: Subject) -> None:
    """With ``until="finished"``, calls are merged through runs and retries."""
    first = subject.add(unique=UNTIL_FINISHED)
    delivery = subject.take(first)
    equal(subject.add(unique=UNTIL_FINISHED), first, "the job of a call during the run")
    subject.done(RetryLater(delivery, delay=0.0, failure=FAILURE))
    equal(subject.add(unique=UNTIL_FINISHED), first, "the job of a call before the retry")
    subject.done(Ack(subject.take(first)))
    second = subject.add(unique=UNTIL_FINISHED)
    holds(second != first, "a call after the success makes a job")
    subject.done(DeadLetter(subject.take(second), reason="error", failure=FAILURE))
    third = subject.add(unique=UNTIL_FINISHED)
    holds(third != second, "a dead letter does not hold the key")
    subject.take(third)
    subject.transport.revoke([third])
    holds(subject.add(unique=UNTIL_FINISHED) != third, "a job asked to stop does not hold the key")


@case("unique")
def job_that_will_not_run_does_not_hold_the_key(subject: Subject) -> None:
    """A call after a revoke, a purge or an expiry makes a new job."""
    revoked = subject.add(unique=KEY)
    subject.transport.revoke([revoked])
    purged = subject.add(unique=KEY)
    subject.transport.purge("q")
    expired = subject.add(unique=KEY, expires_at=subject.clock.now() + DELAY)
    subject.clock.advance(DELAY)
    equal(len({revoked, purged, expired, subject.add(unique=KEY)}), 4, "jobs")


@case("unique")
def key_lasts_as_long_as_its_job_waits(subject: Subject) -> None:
    """Maintenance keeps the key of a waiting job, and deletes it after the job has ended."""
    first = subject.add(unique=KEY)
    for _ in range(3):
        subject.clock.advance(30 * DAY)
        equal(subject.transport.maintain().keys_purged, 0, "keys deleted while the job waits")
    equal(subject.add(unique=KEY), first, "the job of a call after 90 days")
    subject.done(Ack(subject.take(first)))
    subject.clock.advance(DAY / 2)
    equal(subject.transport.maintain().keys_purged, 1, "keys deleted after the job has ended")


@case("unique")
def idempotency_key_of_a_merged_call_names_the_job(subject: Subject) -> None:
    """Repeating a merged call after the job has run stores nothing."""
    first = subject.add(unique=KEY)
    equal(subject.add(unique=KEY, key="event-7"), first, "the job of the call")
    subject.done(Ack(subject.take(first)))
    equal(subject.add(unique=KEY, key="event-7"), first, "the job of the repeated call")
    subject.idle()


@case("unique")
def debounced_call_replaces_the_arguments_and_restarts_the_delay(subject: Subject) -> None:
    """The job keeps its id, which its new envelope has too."""
    (first,) = _send(subject, _debounced(subject, 1, id='é/"1'))
    subject.clock.advance(DELAY - 1)
    large = "x" * 20_000
    equal(_send(subject, _debounced(subject, large)), [Enqueued(first.job_id, False)], "the answer")
    subject.clock.advance(DELAY - 1)
    subject.idle()
    subject.clock.advance(1)
    (delivery,) = subject.reserve(limit=9)
    envelope = load(delivery.envelope)
    equal((delivery.job_id, envelope.id), (first.job_id, first.job_id), "the ids")
    equal(bytes(envelope.args), f'["{large}"]'.encode(), "the arguments")


@case("unique")
def debounced_call_delays_a_job_that_is_ready(subject: Subject) -> None:
    """A due job that no worker has taken is delayed again, and moves to the call's queue."""
    (first,) = _send(subject, _debounced(subject, 1))
    subject.clock.advance(DELAY)
    subject.exchange(limit=0)
    _send(subject, _debounced(subject, 2, queue="other"))
    subject.idle(queues=["q", "other"])
    subject.clock.advance(DELAY)
    subject.idle()
    subject.take(first.job_id, queues=["other"])


@case("unique")
def debouncing_ends_at_the_deadline_of_the_first_call(subject: Subject) -> None:
    """Later calls still replace the arguments, but do not delay the job."""
    for version in range(5):
        _send(subject, _debounced(subject, version, max_wait=2 * DELAY))
        if version < 4:
            subject.idle()
            subject.clock.advance(DELAY / 2)
    equal(bytes(load(subject.take().envelope).args), b"[4]", "the arguments")


@case("unique")
def calls_are_merged_within_a_batch(subject: Subject) -> None:
    """A batch acts like its calls one after another."""
    batch = [_debounced(subject, 1), subject.job(eta=subject.clock.now() + DAY)]
    batch += [_debounced(subject, 2), _debounced(subject, 3)]
    first, other = (sealed.envelope.id for sealed in batch[:2])
    merged = Enqueued(first, False)
    expected = [Enqueued(first, True), Enqueued(other, True), merged, merged]
    equal(_send(subject, *batch), expected, "the answers")
    equal(_send(subject, batch[0]), [merged], "the answer to a repeat of the first call")
    subject.clock.advance(DELAY)
    (delivery,) = subject.reserve(limit=9)
    equal(bytes(load(delivery.envelope).args), b"[3]", "the arguments")


@case("unique", "dependencies")
def refused_batch_replaces_nothing(subject: Subject) -> None:
    """A debounced call is rolled back with its batch."""
    _send(subject, _debounced(subject, 1))
    with raises(UnknownDependency, "a batch with an unknown dependency"):
        _send(subject, _debounced(subject, 2), subject.job(after=["missing"]))
    subject.clock.advance(DELAY)
    equal(bytes(load(subject.take().envelope).args), b"[1]", "the arguments")


@case("unique", "limits", "fair_turns")
def debounced_job_gives_up_its_place_under_a_limit(subject: Subject) -> None:
    """The job behind it runs at once, and the limit still holds when the delay is over."""
    limited: dict[str, Any] = {"limits": (Limit("concurrency", "k"),), "fair": Fair("tenant")}
    running = subject.take(subject.add(**limited))
    (debounced,) = _send(subject, _debounced(subject, 1, **limited))
    subject.clock.advance(DELAY)
    subject.idle()
    behind = subject.add(**limited)
    subject.done(Ack(running))
    _send(subject, _debounced(subject, 2, **limited))
    running = subject.take(behind)
    subject.clock.advance(DELAY)
    subject.idle()
    _send(subject, _debounced(subject, 3, **limited))
    subject.done(Ack(running))
    subject.idle()
    subject.clock.advance(DELAY)
    subject.take(debounced.job_id)


@case("unique")
def concurrent_calls_store_one_job_for_each_key(subject: Subject) -> None:
    """Producers that race, with the keys in different orders, all get the same jobs."""
    handles = [subject.open() for _ in range(4)]
    answers: list[frozenset[str]] = []

    def send(number: int) -> None:
        keys = sorted("abcdef", reverse=bool(number % 2))
        batch = [subject.job(unique=Unique(key)) for key in keys]
        answers.append(frozenset(each.job_id for each in handles[number].enqueue(batch)))

    together(send, len(handles))
    stored = frozenset(record.id for record in subject.transport.find(JobFilter()))
    equal((len(stored), set(answers)), (6, {stored}), "the jobs, and each producer's answer")

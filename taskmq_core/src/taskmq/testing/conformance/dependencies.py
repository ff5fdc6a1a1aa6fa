"""Cases for job dependencies and the results passed along them."""

from __future__ import annotations

from taskmq.codec import Payload
from taskmq.errors import ConfigError, UnknownDependency
from taskmq.jobs.envelope import Dependency
from taskmq.records import Readied
from taskmq.states import JobState
from taskmq.transport import Ack, Nack, RetryLater, Settled, reroute

from .case import case
from .checks import equal, holds, near, present, raises
from .subject import FAILURE, LEASE, Subject, text

S = JobState


@case("dependencies")
def job_waits_for_what_it_names(subject: Subject) -> None:
    """A job with dependencies is WAITING and not reservable until all have succeeded."""
    a, b = subject.add_many(2)
    waiting = subject.add(after=[a, b])
    equal(subject.expect(waiting, S.WAITING, "at first").pending, 2, "pending")
    subject.succeed(a)
    equal(subject.expect(waiting, S.WAITING, "after one success").pending, 1, "pending")
    delivery = subject.take(b)
    subject.idle()
    subject.clock.advance(5)
    subject.done(Ack(delivery))
    record = subject.expect(waiting, S.QUEUED, "after both")
    equal(record.pending, 0, "pending")
    near(record.visible_at, subject.clock.now(), "visible_at")
    subject.take(waiting)


@case("dependencies")
def ack_and_what_it_sets_free_are_one_step(subject: Subject) -> None:
    """The exchange that acks the last dependency can already reserve the dependent."""
    first = subject.add()
    second = subject.add(after=[first], queue="other")
    held = subject.take(first)
    answer = subject.exchange([Ack(held)], queues=["q", "other"])
    equal([d.job_id for d in answer.deliveries], [second], "reserved by the same exchange")


@case("dependencies")
def exchange_names_what_it_made_ready(subject: Subject) -> None:
    """An exchange reports exactly the jobs that its settlements made ready, with their places."""
    a, b, c = subject.add_many(3)
    join = subject.add(after=[a, b], queue="other", priority=3)
    late = subject.add(after=[a], eta=subject.clock.now() + 60)
    chained = subject.add(after=[join])
    first, second, third = subject.hold([a, b, c])
    now = subject.clock.now()
    answer = subject.transport.exchange([Ack(first), Ack(third)])
    equal(
        list(answer.readied),
        [Readied(late, "q", 0, now + 60)],
        "readied after one of two dependencies",
    )
    subject.clock.advance(5)
    answer = subject.exchange([Ack(second)], limit=0)
    equal(
        list(answer.readied),
        [Readied(join, "other", 3, now + 5)],
        "readied after both dependencies",
    )
    equal(list(subject.exchange([Ack(second)], limit=0).readied), [], "readied by a repeated ack")
    subject.expect(chained, S.WAITING, "further down the chain")


@case("dependencies")
def refused_ack_sets_nothing_free(subject: Subject) -> None:
    """A late ack changes nothing for dependents either, and a repeated one counts once."""
    first, other = subject.add_many(2)
    waiting = subject.add(after=[first, other])
    late = subject.take(first, lease=5.0)
    subject.clock.advance(5)
    current = subject.take(first, lease=LEASE)
    equal(subject.settle(Ack(late, text("late"))), [Settled.LEASE_LOST], "the late ack")
    equal(subject.record(waiting).pending, 2, "pending after a refused ack")
    ack = Ack(current, text("value"))
    equal(subject.settle(ack, ack), [Settled.DONE, Settled.REPEATED], "the ack, twice")
    equal(subject.record(waiting).pending, 1, "pending after a repeated ack")


@case("dependencies")
def results_are_handed_over(subject: Subject) -> None:
    """A delivery brings the results of all dependencies, by job id, with their codecs."""
    a, b = subject.add_many(2)
    waiting = subject.add(after=[Dependency(a, 0), Dependency(b, "named")])
    own = Payload("own-codec", b"\x00\xff raw")
    subject.done(Ack(subject.take(a), text("from a")))
    subject.done(Ack(subject.take(b), own))
    equal(subject.take(waiting).inputs, {a: text("from a"), b: own}, "inputs")


@case("dependencies")
def dependency_without_result_hands_nothing_over(subject: Subject) -> None:
    """An ack without a result leaves its dependency out of the inputs."""
    a, b = subject.add_many(2)
    waiting = subject.add(after=[a, b])
    subject.done(Ack(subject.take(a)))
    subject.succeed(b)
    equal(subject.take(waiting).inputs, {b: text("value")}, "inputs")


@case("dependencies")
def results_are_handed_over_though_they_are_not_kept(subject: Subject) -> None:
    """Dependents get results that the store does not keep, or keeps for no time."""
    unkept = subject.add(store_result=False, feeds=True)
    gone = subject.add(result_ttl=0.0, feeds=True)
    waiting = subject.add(after=[unkept, gone])
    subject.succeed(unkept, "one")
    subject.succeed(gone, "two")
    equal(subject.state(gone), S.UNKNOWN, "state of the job without retention")
    equal(subject.take(waiting).inputs, {unkept: text("one"), gone: text("two")}, "inputs")


@case("dependencies")
def results_outlive_the_jobs_they_came_from(subject: Subject) -> None:
    """A dependent keeps its inputs when the dependency is deleted."""
    a, b = (subject.add(result_ttl=10.0) for _ in range(2))
    waiting = subject.add(after=[a, b])
    subject.succeed(a, "one")
    subject.transport.forget([a])
    subject.clock.advance(20)
    subject.succeed(b, "two")
    subject.clock.advance(20)
    subject.transport.maintain()
    equal(subject.states(a, b), [S.UNKNOWN] * 2, "states of the dependencies")
    equal(subject.take(waiting).inputs, {a: text("one"), b: text("two")}, "inputs")


@case("dependencies")
def results_are_handed_over_again_to_every_delivery(subject: Subject) -> None:
    """A dependent that is lost, retried or replayed gets its inputs each time."""
    first = subject.add()
    job_id = subject.add(after=[first], max_deliveries=2)
    subject.succeed(first)
    subject.transport.forget([first])
    inputs = {first: text("value")}
    subject.take(job_id, lease=5.0)
    subject.clock.advance(5)
    delivery = subject.take(job_id)
    equal(delivery.inputs, inputs, "inputs after a reclaim")
    subject.done(RetryLater(delivery, 0.0, FAILURE))
    delivery = subject.take(job_id)
    equal(delivery.inputs, inputs, "inputs after a retry")
    subject.done(Nack(delivery))
    subject.expect(job_id, S.FAILED, "at max_deliveries")
    subject.transport.replay([job_id], {})
    equal(subject.take(job_id).inputs, inputs, "inputs after a replay")


@case("dependencies")
def chain_runs_in_order(subject: Subject) -> None:
    """Each job of a chain runs after the one before, with its result."""
    ids: list[str] = []
    batch = []
    for _ in range(5):
        batch.append(subject.job(after=ids[-1:]))
        ids.append(batch[-1].envelope.id)
    subject.transport.enqueue(batch)
    for number, job_id in enumerate(ids):
        (delivery,) = subject.reserve(limit=10)
        equal(delivery.job_id, job_id, f"job {number} of the chain")
        expected = {ids[number - 1]: text(str(number - 1))} if number else None
        equal(delivery.inputs, expected, "inputs")
        subject.done(Ack(delivery, text(str(number))))


@case("dependencies")
def fan_out_and_fan_in(subject: Subject) -> None:
    """In a diamond, the middle jobs run in parallel and the last runs once, with both results."""
    top = subject.add()
    left, right = subject.add(after=[top]), subject.add(after=[top])
    bottom = subject.add(after=[left, right])
    subject.succeed(top, "top")
    middle = subject.hold([left, right])
    equal([d.inputs for d in middle], [{top: text("top")}] * 2, "its inputs")
    subject.settle(Ack(middle[1], text("right")))
    subject.idle()
    subject.settle(Ack(middle[0], text("left")))
    last = subject.reserve(limit=10)
    equal([d.job_id for d in last], [bottom], "the last job")
    equal(last[0].inputs, {left: text("left"), right: text("right")}, "its inputs")


@case("dependencies")
def wide_fan_in_is_linear(subject: Subject) -> None:
    """A job may wait for thousands; the last success queues it, with every result."""
    count = 3_000
    ids = subject.add_many(count)
    last = subject.add(after=ids)
    while held := subject.reserve(limit=500):
        if held[0].job_id == last:
            break
        subject.settle(*(Ack(delivery, text(delivery.job_id)) for delivery in held))
    inputs = present(held[0].inputs, "inputs")
    equal(len(inputs), count, "number of inputs")
    holds(all(inputs[job_id] == text(job_id) for job_id in ids), "each result is its job's own")


@case("dependencies")
def dependencies_may_stand_behind_in_the_batch(subject: Subject) -> None:
    """A batch may name a job before it stores it."""
    first = subject.job()
    second = subject.job(after=[first.envelope.id])
    third = subject.job(after=[second.envelope.id])
    subject.transport.enqueue([third, second, first])
    for sealed in (first, second, third):
        subject.succeed(sealed.envelope.id)


@case("dependencies")
def dependency_that_has_succeeded_is_met(subject: Subject) -> None:
    """A job whose dependencies have all succeeded is QUEUED at once, with their results."""
    first = subject.add()
    subject.succeed(first)
    job_id = subject.add(after=[first])
    equal(subject.expect(job_id, S.QUEUED, "at once").pending, 0, "pending")
    equal(subject.take(job_id).inputs, {first: text("value")}, "inputs")


@case("dependencies")
def unknown_dependency_is_refused(subject: Subject) -> None:
    """A job that depends on an unknown or deleted job is refused."""
    gone = subject.add(result_ttl=0.0)
    subject.succeed(gone)
    for unknown in ("01UNKNOWN", gone):
        with raises(UnknownDependency, "an unknown dependency"):
            subject.add(after=[unknown])
    subject.idle()


@case("dependencies")
def eta_counts_after_the_dependencies(subject: Subject) -> None:
    """A job with dependencies and an ``eta`` waits for both."""
    start = subject.clock.now()
    first = subject.add()
    later = subject.add(after=[first], eta=start + 50)
    past = subject.add(after=[first], eta=start + 5)
    subject.clock.advance(10)
    subject.succeed(first)
    near(subject.record(later).visible_at, start + 50, "visible_at with a future eta")
    near(subject.record(past).visible_at, start + 10, "visible_at with a past eta")
    subject.take(past)
    subject.idle()
    subject.clock.advance(40)
    subject.take(later)


@case("dependencies")
def retried_dependency_keeps_its_dependents_waiting(subject: Subject) -> None:
    """Retries, reclaims and releases of a dependency leave its dependents waiting."""
    first = subject.add()
    waiting = subject.add(after=[first])
    subject.done(RetryLater(subject.take(first), 0.0, FAILURE))
    subject.take(first, lease=5.0)
    subject.clock.advance(5)
    delivery = subject.take(first)
    subject.expect(waiting, S.WAITING, "in the middle")
    subject.done(Ack(delivery))
    subject.expect(waiting, S.QUEUED, "in the end")


@case("dependencies")
def same_job_named_twice_is_one_dependency(subject: Subject) -> None:
    """A job that uses one result in two arguments has one dependency."""
    first = subject.add()
    waiting = subject.add(after=[Dependency(first, 0), Dependency(first, "again")])
    equal(subject.record(waiting).pending, 1, "pending")
    subject.succeed(first)
    equal(subject.take(waiting).inputs, {first: text("value")}, "inputs")


@case("dependencies")
def replacement_envelope_keeps_dependents_and_inputs(subject: Subject) -> None:
    """A retry with another envelope does not change any dependency."""
    first = subject.add()
    second = subject.add(after=[first])
    third = subject.add(after=[second])
    subject.succeed(first)
    other = subject.job(id=second, queue="other")
    subject.done(RetryLater(subject.take(second), 0.0, FAILURE, other))
    delivery = subject.take(second, queues=["other"])
    equal(delivery.inputs, {first: text("value")}, "inputs")
    subject.done(Ack(delivery, text("second")))
    equal(subject.take(third).inputs, {second: text("second")}, "inputs of the dependent")


@case("dependencies")
def reroute_moves_only_waiting_jobs(subject: Subject) -> None:
    """With `Rerouting`, a waiting job changes its queue and priority, and keeps its inputs."""
    a, b = subject.add_many(2, feeds=True)
    after = [Dependency(a, 0), Dependency(b, 1)]
    waiting = subject.add(after=after)
    subject.succeed(a, "first")
    moved = subject.job(id=waiting, queue="other", priority=3, after=after)
    try:
        reroute(subject.transport, [moved, subject.job(id=b, queue="other"), subject.job()])
    except ConfigError:  # it is optional
        equal(subject.expect(waiting, S.WAITING, "after the refusal").queue, "q", "its queue")
        return
    equal(subject.expect(waiting, S.WAITING, "after the move").pending, 1, "pending")
    subject.succeed(b, "second")
    subject.idle()
    delivery = subject.take(waiting, queues={"other": 1})
    equal((delivery.priority, delivery.envelope), (3, moved.data), "its priority and envelope")
    equal(delivery.inputs, {a: text("first"), b: text("second")}, "its inputs")

"""Cases for `taskmq.transport.revival`."""

from __future__ import annotations

from typing import Any

from taskmq.states import JobState
from taskmq.transport import Ack, Delegate, Revoke
from taskmq.transport.revival import revive, unmet

from .case import optional_case
from .checks import equal
from .subject import Subject, text

S = JobState

case = optional_case(lambda transport: revive(transport, [], {}))


def _unmet(subject: Subject, *job_ids: str) -> list[set[str]]:
    return [set(ids) for ids in unmet(subject.transport, job_ids) or ()]


@case("dependencies")
def unmet_names_what_has_not_succeeded(subject: Subject) -> None:
    """A job's unmet dependencies are the unfinished, lost and deleted ones."""
    done, dead, deleted, queued = subject.add_many(4)
    join = subject.add(after=[done, dead, deleted, queued])
    subject.succeed(done)
    subject.dead_letter(dead)
    subject.dead_letter(deleted)
    subject.transport.bury([deleted])
    expected = [{dead, deleted, queued}, set(), set()]
    equal(_unmet(subject, join, done, "unknown"), expected, "the unmet dependencies")


@case("dependencies")
def only_lost_jobs_revive(subject: Subject) -> None:
    """Succeeded and unfinished jobs are left as they are."""
    done, queued = subject.add_many(2)
    subject.succeed(done)
    ids = [done, queued, "unknown"]
    equal(revive(subject.transport, ids, {}), [False] * 3, "the answers")
    equal(subject.states(*ids), [S.SUCCEEDED, S.QUEUED, S.UNKNOWN], "the states")


@case("dependencies", "workflows")
def dead_letter_waits_for_its_lost_dependencies_again(subject: Subject) -> None:
    """It gets their results in place of the losses, whether they succeed before or after."""
    early, late = subject.add_many(2)
    job = subject.add(after=[early, late], run_if="finished")
    for job_id in (early, late, job):
        subject.dead_letter(job_id)
    subject.transport.replay([early], {})
    subject.succeed(early, "early")
    equal(revive(subject.transport, [job], {}), [True], "the answer")
    record = subject.expect(job, S.WAITING, "after its revival")
    equal((record.dead_reason, record.history[-1].event), (None, "replay"), "reason and history")
    equal(subject.transport.stats(["q"])[0].dead, 1, "dead letters")
    subject.transport.replay([late], {})
    subject.succeed(late, "late")
    delivery = subject.take(job)
    equal(delivery.inputs, {early: text("early"), late: text("late")}, "the inputs")
    equal(delivery.losses, None, "the losses")


@case("dependencies")
def expired_job_revives_with_a_new_envelope(subject: Subject) -> None:
    """It runs, whatever its ``run_if``, and the jobs that it skipped wait again."""
    first = subject.add(expires_at=subject.clock.now() + 5, result_ttl=60.0, run_if="failed")
    second = subject.add(after=[first], result_ttl=60.0)
    subject.clock.advance(10)
    subject.transport.maintain()
    equal(revive(subject.transport, [first], {first: subject.job(id=first)}), [True], "the answer")
    subject.clock.advance(100)
    subject.transport.maintain()
    record = subject.expect(first, S.QUEUED, "after its revival")
    equal((record.finished_at, record.expires_at), (None, None), "finished_at and expires_at")
    subject.succeed(first)
    subject.succeed(second)


@case("dependencies")
def job_revoked_in_its_run_starts_afresh(subject: Subject) -> None:
    """It has its inputs again, its counters are reset, and it is no longer asked to stop."""
    first = subject.add(result_ttl=0.0)
    second = subject.add(after=[first])
    subject.succeed(first, "input")
    delivery = subject.take(second)
    subject.transport.revoke([second], by="workflow")
    subject.done(Revoke(delivery))
    revive(subject.transport, [second], {})
    again = subject.take(second)
    equal((again.inputs, again.deliveries), ({first: text("input")}, 1), "inputs and deliveries")
    record = subject.record(second)
    equal((record.cancel_requested, record.revoked_by), (False, None), "its revocation")


@case("dependencies")
def revoked_job_receives_a_later_success(subject: Subject) -> None:
    """A result that arrives while the job is revoked is its input, even if it is not kept."""
    early, late = subject.add_many(2, result_ttl=0.0)
    join = subject.add(after=[early, late])
    subject.transport.revoke([join])
    subject.succeed(early, "early")
    equal(_unmet(subject, join), [{late}], "the unmet dependencies")
    revive(subject.transport, [join], {})
    equal(subject.expect(join, S.WAITING, "after its revival").pending, 1, "pending")
    subject.succeed(late, "late")
    equal(subject.take(join).inputs, {early: text("early"), late: text("late")}, "the inputs")


@case("dependencies", "workflows")
def cancelled_workflow_finishes(subject: Subject) -> None:
    """With its jobs revived, dependents first, and its dead letter replayed, each job runs once."""
    member: dict[str, Any] = {"workflow": "w", "fail_fast": True}
    dead, beside = subject.add_many(2, **member)
    later = subject.add(after=[beside], **member)
    join = subject.add(after=[dead, later], **member)
    outside = subject.add(after=[join])
    subject.dead_letter(dead)
    equal(revive(subject.transport, [join, later, beside], {}), [True] * 3, "the answers")
    expected = [S.QUEUED, S.WAITING, S.WAITING, S.WAITING]
    equal(subject.states(beside, later, join, outside), expected, "the states before the replay")
    subject.transport.replay([dead], {})
    for job_id in (dead, beside, later, join, outside):
        subject.succeed(job_id)
    subject.idle()


@case("dependencies")
def revived_job_is_skipped_if_no_replay_follows(subject: Subject) -> None:
    """Deleting the dead letter that it waits for ends it."""
    dead = subject.add()
    waiting = subject.add(after=[dead])
    subject.dead_letter(dead)
    revive(subject.transport, [waiting], {})
    subject.transport.bury([dead])
    subject.expect(waiting, S.SKIPPED, "after its dependency was deleted")


@case("dependencies", "workflows")
def revived_job_takes_its_replacements_result(subject: Subject) -> None:
    """A job that has delegated does not run again."""
    job, replacement = subject.add(), subject.job(takes_results=False)
    subject.done(Delegate(subject.take(job), jobs=(replacement,), to=replacement.envelope.id))
    subject.transport.revoke([job])
    subject.succeed(replacement.envelope.id, "forwarded")
    revive(subject.transport, [job], {})
    equal(subject.expect(job, S.SUCCEEDED, "at once").result, text("forwarded"), "its result")


@case("dependencies", "workflows")
def lost_job_waits_for_jobs_spawned_meanwhile(subject: Subject) -> None:
    """A skipped or revoked job that comes back has the results of the jobs added in between."""
    for is_revoked in (False, True):
        dead, spawner = subject.add_many(2)
        join, added = subject.add(after=[dead, spawner]), subject.job()
        subject.transport.revoke([join] if is_revoked else [])
        subject.dead_letter(dead)
        subject.done(Ack(subject.take(spawner), text("own"), (added,)))
        subject.transport.replay([dead], {})
        revive(subject.transport, [join], {})
        subject.succeed(dead)
        subject.expect(join, S.WAITING, "while the spawned job is unfinished")
        subject.succeed(added.envelope.id)
        equal(set(subject.take(join).inputs or ()), {dead, spawner, added.envelope.id}, "inputs")

"""A simple reference model of the transport contract.

Every query scans all jobs, so there is no index that could be wrong. To be an independent check, it
shares only the contract's types and the transition table with the transports.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from taskmq.errors import IdempotencyConflict, QueueFull, TransportError, UnknownDependency
from taskmq.jobs.envelope import Sealed, fingerprint
from taskmq.records import Dropped, MaintenanceReport, Reclaimed, WorkerRecord
from taskmq.states import TERMINAL, Event, JobState
from taskmq.transport import Delivery, Enqueued, LeaseStatus
from taskmq.transport.revival import REVIVABLE

from .capacity import CapacityExceeded, to_drop
from .job import UNSTARTED, Job
from .lifecycle import Lifecycle
from .retention import is_past_retention, may_stay

__all__ = ["Key", "Model"]

OPEN = UNSTARTED | {JobState.WAITING}
WORKER_RETENTION = 86_400.0


@dataclass(frozen=True, slots=True)
class Key:
    """The job that an idempotency key maps to, and for how long after that job's end."""

    job: Job | None
    """``None`` while its batch is being checked."""
    job_id: str
    fingerprint: bytes
    ttl: float

    def has_ended(self, now: float) -> bool:
        finished_at = None if self.job is None else self.job.finished_at
        return finished_at is not None and finished_at + self.ttl <= now


class Model(Lifecycle):
    """Each method is one transport operation: it updates the model and returns the expected answer.

    The store chooses which jobs to deliver. That choice is checked against `ready` and applied with
    `deliver`.
    """

    def __init__(self) -> None:
        super().__init__()
        self.keys: dict[str, Key] = {}
        self.workers: dict[str, WorkerRecord] = {}
        self.leaders: dict[str, tuple[str, float]] = {}

    # -- storing -------------------------------------------------------------------------------

    def enqueue(self, batch: Sequence[Sealed], now: float) -> list[Enqueued] | type[TransportError]:
        """Return the answers, or the type of the error that refuses the whole batch."""
        added: dict[str, Sealed] = {}
        keys: dict[str, Key] = {}
        answers = []
        for sealed in batch:
            envelope = sealed.envelope
            held = self._held_key(envelope.key, keys, now)
            if envelope.id in self.jobs or envelope.id in added:
                answers.append(Enqueued(envelope.id, created=False))
            elif held is not None and held.fingerprint != fingerprint(envelope):
                return IdempotencyConflict
            elif held is not None:
                answers.append(Enqueued(held.job_id, created=False))
            else:
                answers.append(Enqueued(envelope.id, created=True))
                added[envelope.id] = sealed
                if envelope.key is not None:
                    digest = fingerprint(envelope)
                    keys[envelope.key] = Key(None, envelope.id, digest, envelope.key_ttl)
        for sealed in added.values():
            if any(d.job not in self.jobs | added for d in sealed.envelope.after):
                return UnknownDependency
        try:
            dropped = to_drop(self.jobs.values(), added.values(), now)
        except CapacityExceeded:
            return QueueFull
        for job in dropped:
            self.flow.refund_turn(job)
            self._dead_letter_all([job], "queue_full", now, None)
        self._add(added.values(), now)
        self.keys |= {name: replace(key, job=self.jobs[key.job_id]) for name, key in keys.items()}
        return answers

    def _held_key(self, name: str | None, new: Mapping[str, Key], now: float) -> Key | None:
        key = None if name is None else new.get(name) or self.keys.get(name)
        return key if key is not None and not key.has_ended(now) else None

    # -- housekeeping --------------------------------------------------------------------------

    def sweep(
        self, queues: Collection[str], now: float, reported: Iterable[Dropped]
    ) -> tuple[Dropped, ...]:
        """Reclaim expired leases and drop expired jobs, as a store does before a reservation.

        Jobs that the store ``reported`` as lost are reclaimed first, in its order, because the
        order matters when workflows fail fast.
        """
        dropped = _dropped(self._reclaim(queues, now, reported), "revoked")
        return dropped + _dropped(self._drop_expired(queues, now), "expired")

    def _reclaim(
        self, queues: Collection[str] | None, now: float, reported: Iterable[Dropped]
    ) -> list[Job]:
        expired = [job for job in self._jobs_in(queues, {JobState.RUNNING}) if not job.is_held(now)]
        self._reclaim_all(_lost_first(expired, reported), now)
        return expired

    def _drop_expired(self, queues: Collection[str] | None, now: float) -> list[Job]:
        expired = [job for job in self._jobs_in(queues, OPEN) if job.is_expired(now)]
        self._end(expired, Event.EXPIRE, now)
        return expired

    def maintain(
        self, now: float, reported: Iterable[Dropped], gone: Collection[str]
    ) -> MaintenanceReport:
        """``gone`` has the jobs and keys that the store has just deleted. A store may be late with
        a key, and with a job that it had to keep for longer than its ``result_ttl``."""
        reclaimed = self._reclaim(None, now, reported)
        dropped = _dropped(reclaimed, "revoked")
        expired = self._drop_expired(None, now)
        parked_too_long = [
            job
            for job in self._jobs_in(None, {JobState.QUEUED})
            if self._is_parked_too_long(job, now)
        ]
        self._dead_letter_all(parked_too_long, "", now, None)
        past = [
            job
            for job in self._jobs_in(None, TERMINAL - {JobState.FAILED})
            if is_past_retention(job, self.jobs, now) and (job.id in gone or not may_stay(job))
        ]
        for job in past:
            self._delete(job, "its retention", now)
        self.flow.clear_idle_charges()
        ended_keys = [
            name for name, key in self.keys.items() if name in gone and key.has_ended(now)
        ]
        for name in ended_keys:
            del self.keys[name]
        stale = [w.id for w in self.workers.values() if w.heartbeat_at <= now - WORKER_RETENTION]
        for name in stale:
            del self.workers[name]
        return MaintenanceReport(
            reclaimed=len(reclaimed),
            expired=len(expired),
            dead=len(parked_too_long) + sum(job.dead_reason is not None for job in reclaimed),
            purged=len(past),
            keys_purged=len(ended_keys),
            workers_forgotten=len(stale),
            dropped=dropped + _dropped(expired, "expired") + _dropped(parked_too_long, ""),
        )

    def _is_parked_too_long(self, job: Job, now: float) -> bool:
        return job.parked_at is not None and job.parked_at + job.park_ttl <= now

    def _jobs_in(self, queues: Collection[str] | None, states: Collection[JobState]) -> list[Job]:
        return [
            job
            for job in self.jobs.values()
            if job.state in states and (queues is None or job.sealed.envelope.queue in queues)
        ]

    # -- reserving -----------------------------------------------------------------------------

    def waiting(self, queues: Collection[str], now: float) -> list[Job]:
        """The due jobs of the queues that are not paused."""
        unpaused = {queue for queue in queues if queue not in self.flow.paused}
        return [job for job in self._jobs_in(unpaused, UNSTARTED) if job.visible_at <= now]

    def ready(self, queues: Collection[str], now: float) -> list[Job]:
        """The `waiting` jobs that no limit blocks."""
        return [job for job in self.waiting(queues, now) if self.flow.all_admit_at(job) <= now]

    def deliver(self, delivery: Delivery, worker: str, lease_until: float, now: float) -> None:
        """Apply a delivery that the store has made."""
        job = self.jobs[delivery.job_id]
        self.flow.deliver(job, now)
        job.transition(Event.RESERVE, now)
        job.deliveries += 1
        job.tokens.append(delivery.token)
        job.settled_as = None
        job.lease_until, job.worker = lease_until, worker

    def next_due_at(self, queues: Collection[str], now: float) -> float | None:
        """The next time at which a job of these queues becomes visible, is admitted by a rate
        limit, or loses its lease.
        """
        instants = [job.lease_until or now for job in self._jobs_in(queues, {JobState.RUNNING})]
        for job in self._jobs_in(queues, UNSTARTED):
            if job.visible_at > now:
                instants.append(job.visible_at)
            elif (admits_at := self.flow.all_admit_at(job)) > now:
                instants.append(admits_at)
        return min((at for at in instants if at < math.inf), default=None)

    def extend(self, delivery: Delivery, lease_until: float) -> LeaseStatus:
        status = self.check(delivery)
        if status is not LeaseStatus.LOST:
            self.jobs[delivery.job_id].lease_until = lease_until
        return status

    def check(self, delivery: Delivery) -> LeaseStatus:
        job = self.jobs.get(delivery.job_id)
        if job is None or not job.is_running or job.token != delivery.token:
            return LeaseStatus.LOST
        if job.terminate_requested:
            return LeaseStatus.TERMINATE_REQUESTED
        return LeaseStatus.CANCEL_REQUESTED if job.cancel_requested else LeaseStatus.HELD

    def reclaim(self, worker: WorkerRecord, now: float, reported: Iterable[Dropped]) -> Reclaimed:
        """Reclaim the jobs of a worker whose process has exited."""
        entry = self.workers.get(worker.id)
        if entry is None or not entry.is_same_run(worker):
            return Reclaimed()
        del self.workers[worker.id]
        held = [job for job in self._jobs_in(None, {JobState.RUNNING}) if job.worker == worker.id]
        self._reclaim_all(_lost_first(held, reported), now)
        return Reclaimed(len(held), _dropped(held, "revoked"))

    # -- operator actions ----------------------------------------------------------------------

    def revoke(
        self, job_ids: Sequence[str], now: float, *, terminate: bool = False, by: str = ""
    ) -> list[bool]:
        found = [self.jobs.get(job_id) for job_id in job_ids]
        open_ = [job for job in found if job is not None and job.state not in TERMINAL]
        self._request_revoke(open_, now, by=by, terminate=terminate)
        return [job in open_ for job in found]

    def delete(self, job_ids: Sequence[str], states: Collection[JobState], now: float) -> int:
        """For ``forget`` and ``bury``: delete the jobs that are in one of these states."""
        found = [self.jobs[job_id] for job_id in job_ids if job_id in self.jobs]
        chosen = [job for job in found if job.state in states]
        for job in chosen:
            self._delete(job, "forget or bury", now)
        return len(chosen)

    def purge(self, queue: str, now: float) -> int:
        chosen = self._jobs_in({queue}, UNSTARTED)
        for job in chosen:
            self._delete(job, "purge", now)
            for name, key in list(self.keys.items()):
                if key.job_id == job.id:
                    del self.keys[name]
        return len(chosen)

    def replay(
        self, job_ids: Sequence[str], envelopes: Mapping[str, Sealed], now: float
    ) -> list[bool]:
        return [self._replay(self.jobs.get(name), envelopes.get(name), now) for name in job_ids]

    def _replay(self, job: Job | None, envelope: Sealed | None, now: float) -> bool:
        if job is None or job.state is not JobState.FAILED:
            return False
        if envelope is not None:
            job.redirect(envelope)
        job.add_history_entry()
        _start_afresh(job, now)
        job.transition(Event.REPLAY, now)
        self._graph.restore(job, now)
        return True

    def revive(
        self, job_ids: Sequence[str], envelopes: Mapping[str, Sealed], now: float
    ) -> list[bool]:
        return [self._revive(self.jobs.get(name), envelopes.get(name), now) for name in job_ids]

    def _revive(self, job: Job | None, envelope: Sealed | None, now: float) -> bool:
        if job is None or job.state not in REVIVABLE:
            return False
        if envelope is not None:
            job.redirect(envelope)
        if job.state is JobState.FAILED:
            job.add_history_entry()
        _start_afresh(job, now)
        job.transition(Event.REVIVE, now)
        self._graph.revive(job, now)
        return True

    def unpark(self, tasks: Collection[str], now: float) -> tuple[int, int]:
        """Return the number unparked, and how many more a store may count: a rate-limited job may
        count as delayed.
        """
        parked = [
            job for job in self._jobs_in(None, {JobState.QUEUED}) if job.parked_at is not None
        ]
        wanted = [job for job in parked if job.envelope.task in tasks]
        chosen = [job for job in wanted if job.visible_at > now]
        for job in chosen:
            job.visible_at = now
        return len(chosen), sum(bool(job.envelope.limits) for job in wanted if job not in chosen)

    def pause(self, queue: str) -> bool:
        if queue in self.flow.paused:
            return False
        self.flow.paused.add(queue)
        return True

    def resume(self, queue: str) -> bool:
        if queue not in self.flow.paused:
            return False
        self.flow.paused.discard(queue)
        return True

    # -- leaders -------------------------------------------------------------------------------

    def acquire(self, name: str, owner: str, ttl: float, now: float) -> bool:
        holder, until = self.leaders.get(name, ("", 0.0))
        if holder != owner and now < until:
            return False
        self.leaders[name] = (owner, now + ttl)
        return True

    def surrender(self, name: str, owner: str, now: float) -> bool:
        holder, until = self.leaders.get(name, ("", 0.0))
        if holder != owner or until <= now:
            return False
        del self.leaders[name]
        return True


def _dropped(jobs: Iterable[Job], default_reason: str) -> tuple[Dropped, ...]:
    """Records of the jobs that have ended. Those without a dead reason get ``default_reason``."""
    return tuple(
        Dropped(job.id, job.envelope.task, job.envelope.queue, job.dead_reason or default_reason)
        for job in jobs
        if job.state in TERMINAL
    )


def _lost_first(jobs: Iterable[Job], reported: Iterable[Dropped]) -> list[Job]:
    lost = [each.job_id for each in reported if each.reason == "worker_lost"]
    positions = {job_id: position for position, job_id in enumerate(lost)}
    return sorted(jobs, key=lambda job: positions.get(job.id, len(positions)))


def _start_afresh(job: Job, now: float) -> None:
    if job.delegated_to is None:
        job.attempt, job.deliveries, job.reclaims, job.yields = 1, 0, 0, 0
        job.has_failure = False
    job.finished_at = job.dead_reason = job.revoked_by = job.revoked_at = None
    job.cancel_requested = job.terminate_requested = False
    job.visible_at = now

"""Turn one worker's messages into deliveries, and its settlements into broker commands."""

from __future__ import annotations

import logging
import time
import uuid
from collections.abc import Callable, Collection, Sequence
from functools import partial

from kombu.utils.functional import LRUCache

from taskmq import JobState
from taskmq.jobs.failures import describe
from taskmq.records import Dropped, Failure
from taskmq.transport import (
    Ack,
    DeadLetter,
    Defer,
    Delegate,
    Delivery,
    Expire,
    LeaseStatus,
    Nack,
    Release,
    Reservation,
    RetryLater,
    Settlement,
)
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.wire.messages import MalformedMessage, MessageReader
from taskmq_celery.wire.mode import broker_of
from taskmq_celery.wire.policy import acks_failure

from .dead_letters import keep_dead_letter
from .drivers.base import SUSPECT, Driver
from .fetched import Fetched
from .held import HeldJob, HeldJobs
from .revocations import Revocations

__all__ = ["Dispatcher"]

logger = logging.getLogger("celery.worker.consumer.consumer")

Action = Callable[[Driver, Fetched], None]

MAX_PARK = 30.0
"""Seconds after which a task that this worker does not know is offered to the others."""
MAX_ISOLATION = 60.0
"""Seconds for which a worker stops fetching for a suspect's last run. The task may be long, or
wait for another task."""
CACHE_SIZE = 2000
ACKED_EARLY = (
    "Task %s[%s] is acknowledged while it runs, because its message cannot be renewed. "
    "It will not run again if this worker dies."
)


def _ack(driver: Driver, fetched: Fetched) -> None:
    driver.ack([fetched])


def _requeue(driver: Driver, fetched: Fetched) -> None:
    driver.requeue([fetched])


def _retry(driver: Driver, fetched: Fetched) -> None:
    driver.retry(fetched)


def _reject(driver: Driver, fetched: Fetched) -> None:
    driver.reject(fetched)


def _republish(driver: Driver, fetched: Fetched) -> None:
    driver.republish(fetched)


def _publish_again(driver: Driver, fetched: Fetched) -> None:
    def report(error: Exception | None) -> None:
        if error is not None:
            logger.error("Cannot requeue the acknowledged task %s: %s", fetched.task_id, error)

    driver.send(fetched.queue, fetched.copy(), report)


REQUEUE_ACTIONS = (_requeue, _retry, _republish)


class Dispatcher:
    """Not thread-safe. Broker commands are queued until `flush`, so none is lost in an outage."""

    def __init__(self, app: CeleryApp, revocations: Revocations) -> None:
        self.jobs = HeldJobs(reverses_priorities=broker_of(app.conf).reverses_priorities)
        self.ended = LRUCache(CACHE_SIZE)
        """Records of the jobs that ended without a run, for the worker's hook."""
        self.dropped: list[Dropped] = []
        self.cancelled: set[str] = set()
        """The queues that are no longer consumed, but whose held jobs still run."""
        self._app = app
        self._reader = MessageReader(app)
        self._revocations = revocations
        self._commands: list[tuple[Action, HeldJob]] = []
        self._on_redelivery = LRUCache(CACHE_SIZE)
        self._isolated: HeldJob | None = None
        self._isolated_until = 0.0

    # -- arrivals

    def receive(self, driver: Driver, fetched: Fetched, slots: int) -> None:
        job = self._read(driver, fetched)
        if job is None or (fetched.is_redelivered and self._recognize(job)):
            return
        if job.id in self.jobs.by_id:
            job.sealed = self._reader.read(fetched.message, fetched.queue, uuid.uuid4().hex)
        envelope = job.sealed.envelope
        due_at = min(envelope.eta or 0.0, envelope.expires_at or float("inf"))
        if due_at > time.time() and self._revocations.known_status(job) is LeaseStatus.HELD:
            # It cannot have started, whatever the broker has counted.
            if not (driver.counts_prefetch and self._reset_count(driver, fetched)):
                self.jobs.schedule(job, due_at)
            return
        if fetched.is_redelivered and envelope.ack != "on_receipt":
            job.crashes, job.needs_start_record = None, True
            if driver.counts_prefetch:
                if self._postpone(driver, job, slots):
                    return
                if _is_suspect(job) and job.crashes == envelope.max_deliveries - 1:
                    self._isolated, self._isolated_until = job, time.monotonic() + MAX_ISOLATION
        self.jobs.make_ready(job)

    def _read(self, driver: Driver, fetched: Fetched) -> HeldJob | None:
        if fetched.notes.pop("rejected", False) and not _was_dead_lettered(fetched):
            driver.reject(fetched)
            return None
        try:
            if fetched.error is not None:
                raise MalformedMessage(fetched.error)
            sealed = self._reader.admit(fetched.message, fetched.queue)
        except MalformedMessage as error:
            logger.critical("Can't decode message body: %s [queue:%r]", error, fetched.queue)
            keep_dead_letter(driver, fetched, "malformed", describe(error))
            return None
        fetched.task_id = sealed.envelope.id
        return HeldJob(fetched, sealed)

    def _recognize(self, job: HeldJob) -> bool:
        """Match a redelivery with the run that it had here before the connection was lost."""
        identity = job.identity
        if identity in self._on_redelivery:
            self._commands.append((self._on_redelivery.pop(identity), job))
            return True
        for running in self.jobs.running.values():
            if running.is_orphan and running.identity == identity and not running.is_revoked:
                running.fetched, running.is_orphan, running.is_doubtful = job.fetched, False, False
                return True
        return False

    def _reset_count(self, driver: Driver, fetched: Fetched) -> bool:
        return fetched.is_redelivered and driver.postpone(fetched, 0)

    def _postpone(self, driver: Driver, job: HeldJob, slots: int) -> bool:
        """Requeue a crash suspect that cannot start now, or the next crash would count against
        it."""
        job.crashes = driver.crashes(job.fetched)
        if not SUSPECT <= job.crashes < job.sealed.envelope.max_deliveries:
            return False
        ahead = [*self.jobs.running.values(), *self.jobs.ready]
        is_blocked = len(ahead) >= slots or any(map(_is_suspect, ahead))
        return is_blocked and driver.postpone(job.fetched, job.crashes)

    def isolated(self) -> HeldJob | None:
        """The suspect whose last run is ready or running. Nothing may be fetched meanwhile.

        A poll stays open when its worker dies, and the broker counts what it receives. A message
        that keeps becoming visible just after the culprit would reach the cap without starting.
        """
        job = self._isolated
        if job is None or time.monotonic() >= self._isolated_until:
            return None
        return job if job.token or job in self.jobs.ready else None

    def release_due(self) -> bool:
        """Move on the jobs whose wait is over. Returns whether there were any."""
        due = list(self.jobs.pop_due(time.time()))
        for job in due:
            if job.parked_reason:
                self._finish(job, _republish)
            else:
                self.jobs.make_ready(job)
        return bool(due)

    def announce_waiting(self) -> list[Delivery]:
        """The prefetched and scheduled jobs that were not reported as received yet."""
        waiting = [j for j in self.jobs if not (j.token or j.is_announced or j.parked_reason)]
        deliveries = [job.delivery(0.0) for job in waiting]
        for job in waiting:
            job.is_announced = True
        return deliveries

    # -- deliveries

    def hand_out(self, driver: Driver, wanted: Reservation) -> list[Delivery] | None:
        """Start ready jobs; ``None`` to ask again shortly. If the driver raises, none starts."""
        chosen: list[HeldJob] = []
        quotas = dict(wanted.quotas)
        for job in self.jobs.in_start_order():
            if len(chosen) >= wanted.limit:
                break
            queue = job.fetched.queue
            is_consumed = queue in wanted.queues or queue in self.cancelled
            is_wanted = is_consumed and quotas.get(queue, 1) > 0
            if job.is_doubtful and not job.is_acked and driver.can_requeue(job.fetched):
                self.give_back([job])
                continue
            envelope = job.sealed.envelope
            needs_slot = envelope.ack == "on_receipt" or envelope.task in wanted.at_most_once
            if is_wanted and needs_slot and not wanted.is_slot_free(len(chosen)):
                break
            if is_wanted and job.crashes is None and not driver.load_crashes(job.fetched):
                return None
            if is_wanted and self._may_start(driver, job, chosen):
                chosen.append(job)
                if queue in quotas:
                    quotas[queue] -= 1
        if not driver.save_starts():
            return None
        early = [j for j in chosen if not j.is_acked and self._acks_early(driver, j)]
        if early:
            driver.ack_before_start([job.fetched for job in early])
        for job in early:
            job.is_acked = True
        for job in chosen:
            self.jobs.start(job)
        lease_until = time.time() + wanted.lease
        return [job.delivery(lease_until) for job in chosen]

    def doubt_all(self) -> None:
        """Have the held messages returned to the broker instead of started."""
        for job in self.jobs:
            job.is_doubtful = True

    def _acks_early(self, driver: Driver, job: HeldJob) -> bool:
        acks_on_receipt = job.sealed.envelope.ack == "on_receipt"
        return acks_on_receipt or (not driver.can_hold(job.fetched) and self._may_ack_early(job))

    def _may_ack_early(self, job: HeldJob) -> bool:
        task = self._app._tasks.get(job.sealed.envelope.task)
        return task is not None and task.acks_late is None

    def _may_start(self, driver: Driver, job: HeldJob, chosen: list[HeldJob]) -> bool:
        if job.is_revoked or self._revocations.status(job) is not LeaseStatus.HELD:
            job.status = LeaseStatus.CANCEL_REQUESTED
            return True
        if not job.needs_start_record:
            return True
        if job.crashes is None:
            job.crashes = driver.crashes(job.fetched)
        is_capped = job.crashes >= job.sealed.envelope.max_deliveries
        others = (*chosen, *self.jobs.running.values())
        if not is_capped and _is_suspect(job) and any(map(_is_suspect, others)):
            return False
        if job is self.isolated() and driver.is_fetching():
            return False
        driver.record_start(job.fetched)
        job.needs_start_record = False
        if is_capped:
            envelope = job.sealed.envelope
            self.dropped.append(Dropped(job.id, envelope.task, envelope.queue, "worker_lost"))
            self._give_up(job, "its worker was lost")
        return not is_capped

    # -- settlements

    def settle(self, settlements: Sequence[Settlement]) -> int:
        """Apply the settlements of this worker's jobs. Returns how many jobs ran."""
        released, count = [], 0
        for settlement in settlements:
            job = self.jobs.running.get(settlement.delivery.token)
            if job is None:
                continue
            if isinstance(settlement, (Ack, Delegate)):
                self._finish(job, _ack)
            elif job.is_orphan and _is_unfinished(settlement):
                self.jobs.remove(job)
            elif isinstance(settlement, Release):
                job.yields += 1
                job.is_announced = True
                released.append(job)
            else:
                self._settle_unsuccessful(job, settlement)
            count += not _is_unfinished(settlement)
        if released:
            self.jobs.put_first(released)
        return count

    def _settle_unsuccessful(self, job: HeldJob, settlement: Settlement) -> None:
        if isinstance(settlement, Defer):
            self._defer(job, settlement)
        elif isinstance(settlement, RetryLater):
            self._finish(job, _retry)
        elif isinstance(settlement, DeadLetter):
            self._fail(job, settlement.reason, settlement.failure)
        elif isinstance(settlement, Nack):
            job.crashes, job.is_announced = (job.crashes or 0) + 1, False
            if job.is_acked or job.crashes >= job.sealed.envelope.max_deliveries:
                self._give_up(job, settlement.detail)
            else:
                self.jobs.make_ready(job)
        else:
            state = JobState.EXPIRED if isinstance(settlement, Expire) else JobState.REVOKED
            self.ended[job.id] = job.record(state, finished_at=time.time())
            self._finish(job, _ack)

    def _defer(self, job: HeldJob, settlement: Defer) -> None:
        now, job.is_announced = time.time(), True
        if settlement.park is None:
            self.jobs.defer(job, now + settlement.delay)
            return
        job.parked_reason = settlement.park
        job.fetched.notes.setdefault("parked_at", now)
        self.jobs.schedule(job, now + min(settlement.delay, MAX_PARK))

    def _give_up(self, job: HeldJob, detail: str) -> None:
        name = job.sealed.envelope.task
        logger.error("Task %s[%s] is a dead letter after %d crashes", name, job.id, job.crashes)
        failure = Failure(type="billiard.exceptions.WorkerLostError", message=detail)
        self._fail(job, "worker_lost", failure)

    def _fail(self, job: HeldJob, reason: str, failure: Failure) -> None:
        if reason == "rejected":
            self._finish(job, _reject)
        elif reason == "error":
            is_timeout = failure.type.endswith(".HardTimeLimit")
            task = self._app._tasks.get(job.sealed.envelope.task)
            if job.is_acked or acks_failure(
                task, "acks_on_timeout" if is_timeout else "acks_on_failure"
            ):
                self._finish(job, _ack)
            else:
                self._finish(job, _retry if is_timeout else _reject)
        else:
            self.ended[job.id] = job.record(
                JobState.FAILED, dead_reason=reason, failure=failure, finished_at=time.time()
            )
            job.fetched.notes["crashes"] = job.crashes or 0
            dead_letter = partial(
                keep_dead_letter, reason=reason, failure=failure, is_acked=job.is_acked
            )
            self._finish(job, dead_letter)

    def _finish(self, job: HeldJob, action: Action) -> None:
        self.jobs.remove(job)
        if job.is_acked and action in REQUEUE_ACTIONS:
            self._commands.append((_publish_again, job))
        elif job.is_orphan:
            if action not in REQUEUE_ACTIONS:
                self._on_redelivery[job.identity] = action
        elif not (job.is_acked and action in (_ack, _reject)):
            self._commands.append((action, job))

    def give_back(self, jobs: Collection[HeldJob]) -> None:
        """Return unstarted jobs to the broker."""
        for job in jobs:
            self._finish(job, _republish if job.parked_reason else _requeue)

    def release_expiring(self, messages: Collection[Fetched]) -> None:
        """Settle the messages that the broker is about to take back."""
        for job in self.jobs:
            if job.fetched not in messages:
                continue
            if not job.token:
                self._finish(job, _republish)
            elif self._may_ack_early(job):
                logger.warning(ACKED_EARLY, job.sealed.envelope.task, job.task_id)
                job.is_acked = True
                self._commands.append((_ack, job))

    def give_back_expiring(self, driver: Driver) -> None:
        fetched = driver.next_expiring()
        job = None if fetched is None else self.jobs.by_id.get(fetched.task_id)
        if job is not None and job.fetched is fetched and not job.token:
            self._finish(job, _republish)

    def unacknowledged(self) -> list[Fetched]:
        """The finished messages whose acknowledgement is still queued. Thread-safe."""
        return [job.fetched for action, job in self._commands[:] if action in (_ack, _reject)]

    def flush(self, driver: Driver) -> None:
        """Send the queued commands. If the driver raises, the unsent ones stay queued."""
        for action, send in ((_ack, driver.ack), (_requeue, driver.requeue)):
            batch = [
                job.fetched for queued_action, job in self._commands if queued_action is action
            ]
            if batch:
                send(batch)
                self._commands = [each for each in self._commands if each[0] is not action]
        while self._commands:
            command, job = self._commands[0]
            command(driver, job.fetched)
            del self._commands[0]

    def revoke(self, task_ids: Collection[str], status: LeaseStatus) -> set[str]:
        """Mark jobs as revoked. Returns the ids that are held here."""
        found = [job for job in self.jobs if job.task_id in task_ids or job.id in task_ids]
        return self.revoke_jobs(found, status)

    def revoke_jobs(self, found: Sequence[HeldJob], status: LeaseStatus) -> set[str]:
        for job in found:
            if job.status is not LeaseStatus.TERMINATE_REQUESTED:
                job.status = status
        self.jobs.put_first([job for job in found if not job.token])
        return {job.task_id for job in found}

    def taken_back(self, is_affected: Callable[[Fetched], bool] = lambda _: True) -> None:
        """The broker has taken back unacknowledged messages, by default all."""
        commands, self._commands = self._commands, []
        for action, job in commands:
            if not is_affected(job.fetched):
                self._commands.append((action, job))
            elif job.is_acked and action is _ack:  # it is still running
                job.is_acked = False
            elif job.is_acked:
                self._commands.append((action, job))
            elif action not in REQUEUE_ACTIONS:
                self._on_redelivery[job.identity] = action
        for job in self.jobs:
            if job.is_acked or not is_affected(job.fetched):
                continue
            job.is_orphan = True
            if not job.token:
                self.jobs.remove(job)


def _is_suspect(job: HeldJob) -> bool:
    return (job.crashes or 0) >= SUSPECT


def _is_unfinished(settlement: Settlement) -> bool:
    return isinstance(settlement, (Release, Defer, Nack))


def _was_dead_lettered(fetched: Fetched) -> bool:
    """Whether a copy that was published only to be rejected was already dead-lettered back to
    here."""
    return "x-death" in fetched.message.headers

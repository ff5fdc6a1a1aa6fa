"""Decide whether a delivery can run here: decode it, check it, and claim its dedup key.

A delivery that cannot run gets its outcome here. It is dropped, deferred or parked.
"""

from __future__ import annotations

import logging
import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from taskmq.base.task_warnings import FirstWarnings
from taskmq.client.pending_rules import hand_over, with_arguments, with_rules
from taskmq.codec.payload_references import OFFLOADED
from taskmq.errors import (
    ConfigError,
    DecodeError,
    DecryptionError,
    EncodeError,
    MalformedEnvelope,
    PayloadLost,
    PayloadUnavailable,
    StoreFull,
    TransportError,
    TransportUnavailable,
    UnknownTask,
    UnstorableResult,
    UnsupportedVersion,
)
from taskmq.events import JobDeferred
from taskmq.jobs.deliveries import OUTAGE_DELAY, UNDECRYPTABLE, Outcome
from taskmq.jobs.dependency_inputs import UNSTORABLE_INPUT, inject, require_decrypted
from taskmq.jobs.documents import job_kind
from taskmq.jobs.envelope import Envelope, load
from taskmq.jobs.failures import describe
from taskmq.jobs.ids import new_id
from taskmq.jobs.options import FROM_READY
from taskmq.states import TERMINAL
from taskmq.tasks.result_encoding import unstorable
from taskmq.tasks.task import Task
from taskmq.transport import Ack, DeadLetter, Defer, Delegate, Delivery, Expire
from taskmq.transport.documents.workflow_plans import COLLECT
from taskmq.transport.earlier_jobs import has_earlier_jobs, unmet_added_jobs

from .attempts import Attempt
from .dedup import Dedup, skipped
from .job_events import JobEvents
from .parking import ParkDelays
from .ready_times import before_first_run
from .stored_expiry import with_stored_expiry
from .unsuitable_tasks import NEEDS_ASYNCIO, NEEDS_PROCESSES, NEEDS_STORE, Refusal

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime

__all__ = ["UNRUNNABLE", "Admission", "never_ran"]

logger = logging.getLogger("taskmq.executor")

ADDED_JOBS_DELAY = 1.0
"""Seconds between two checks of jobs that were added after their dependent had been submitted."""

UNRUNNABLE: dict[str, Exception] = {
    "unsupported_version": UnsupportedVersion("no worker here reads envelopes of its version"),
    "unknown_task": UnknownTask("no worker here has that task"),
    "undecodable_arguments": DecodeError("no worker here could decode its arguments"),
    UNDECRYPTABLE: DecryptionError("no worker here has its encryption key, or it is damaged"),
    "arguments_do_not_fit": TypeError("its arguments fit the task of no worker here"),
    NEEDS_ASYNCIO: ConfigError("its task is async def, and no worker here has the asyncio pool"),
    NEEDS_PROCESSES: ConfigError("it needs a child process, and no worker here can run it in one"),
    NEEDS_STORE: ConfigError("its task has a dedup key, and no child here can reach the store"),
}
"""The reasons for parking a job, and the failure that is stored if it stays parked too long."""
DEADLOCK = (
    "after= makes it wait for job {}, which is behind it in their ordered key. A replay puts it "
    "behind that job; with hold_on_dead_letter, delete it and submit it again"
)


class Admission:
    """Checks the deliveries of one app for one worker. Thread-safe."""

    def __init__(self, runtime: Runtime, events: JobEvents, dedup: Dedup) -> None:
        self.refusals: Mapping[str, Refusal] = {}
        """The tasks that the worker's pool cannot run, by name. Their jobs are parked."""
        self._runtime = runtime
        self._events = events
        self._dedup = dedup
        self._park_delays = ParkDelays()
        self._warnings = FirstWarnings()
        self._clock = runtime.clock
        self._find = runtime.tasks.find
        self._codecs = runtime.codecs
        self._emitter = runtime.emitter
        self._middleware = runtime.middleware
        self._park_ttl = runtime.config.park_ttl

    def admit(self, delivery: Delivery) -> Attempt | Outcome:
        """Decode and check a delivery. Return an `Attempt`, or the `Outcome` if it cannot run."""
        if "sentry_sdk" in sys.modules:
            self._runtime.detect_sentry()
        try:
            envelope = load(delivery.envelope)
        except MalformedEnvelope as error:
            self._events.dropped(delivery, "malformed")
            return Outcome(DeadLetter(delivery, "malformed", describe(error)))
        except UnsupportedVersion:
            return self.park(delivery, "unsupported_version")
        if envelope.expires_at is not None:
            envelope = with_stored_expiry(self._runtime, envelope)
        if envelope.expires_at is not None and self._has_expired(delivery, envelope.expires_at):
            self._events.dropped(delivery, "expired", envelope)
            return Outcome(Expire(delivery))
        if (
            envelope.after
            and envelope.headers
            and (outcome := self._check_times(delivery, envelope))
        ):
            return outcome
        if envelope.after and (outcome := self._check_added_jobs(delivery, envelope)):
            return outcome
        if envelope.pending_rules and (outcome := self._apply_pending_rules(delivery, envelope)):
            return outcome
        is_own = self._runtime.foreign is None
        task = self._find(envelope.task) if is_own else self.task_of(envelope)
        refusal = self.refusals.get(task.name if task else envelope.task) if self.refusals else None
        if refusal is not None:
            level = self._log_level(envelope, refusal.reason)
            logger.log(level, "job %s is parked: %s", envelope.id, refusal.text)
            return self.park(delivery, refusal.reason, envelope)
        if task is None:
            return self.park(delivery, "unknown_task", envelope)
        spec = task._taskmq_spec
        try:
            if envelope.codec == OFFLOADED:
                envelope = self._runtime.fetch(envelope)
            args: Sequence[Any]
            if spec.takes_decimals:
                args, kwargs = spec.from_exact_json(*self._runtime.exact_arguments_of(envelope))
            else:
                args, kwargs = self._runtime.arguments_of(envelope)
            if envelope.after:
                require_decrypted(delivery)
                args, kwargs = inject(delivery, envelope, self._codecs.decode, args, kwargs)
            if spec.converter is not None:
                args, kwargs = spec.converter(args, kwargs)
            if spec.plain_converter is not None:
                args, kwargs = spec.plain_converter(args, kwargs)
            if spec.hooks or spec.injection or self._middleware.wraps_runs:
                spec.check(args, kwargs)
        except UnstorableResult as error:
            if task.name == COLLECT:  # it only passes results on, and nobody may read them
                return Outcome(Ack(delivery, unstorable(str(error))))
            self._events.dropped(delivery, UNSTORABLE_INPUT, envelope)
            return Outcome(DeadLetter(delivery, UNSTORABLE_INPUT, describe(error)))
        except PayloadLost as error:
            self._events.dropped(delivery, error.reason, envelope)
            return Outcome(DeadLetter(delivery, error.reason, describe(error)))
        except PayloadUnavailable as error:
            return self._defer_for_outage(delivery, envelope, error)
        except DecodeError as error:
            return self._park_undecodable(delivery, envelope, error)
        except TypeError:
            return self.park(delivery, "arguments_do_not_fit", envelope)
        return Attempt(delivery, envelope, task, args, kwargs)

    def _park_undecodable(
        self, delivery: Delivery, envelope: Envelope, error: DecodeError
    ) -> Outcome:
        reason = UNDECRYPTABLE if isinstance(error, DecryptionError) else "undecodable_arguments"
        level = self._log_level(envelope, reason)
        if logger.isEnabledFor(level):
            text = str(error)
            if reason != UNDECRYPTABLE:
                text = self._runtime.masked(text, envelope, delivery, "error")
            logger.log(level, "job %s of %s cannot run: %s", envelope.id, envelope.task, text)
        return self.park(delivery, reason, envelope)

    def _log_level(self, envelope: Envelope, reason: str) -> int:
        return self._warnings.level(envelope.task, reason, self._clock.now())

    def _apply_pending_rules(self, delivery: Delivery, envelope: Envelope) -> Outcome | None:
        """The outcome of a call by name that lacks rules of its task."""
        runtime = self._runtime
        if delivery.attempt > 1 or not runtime.front_end.has_native_tasks:
            return None
        try:
            fetched = runtime.fetch(envelope)
            args: Sequence[Any]
            args, kwargs = runtime.arguments_of(fetched)
            if envelope.after:
                require_decrypted(delivery)
                args, kwargs = inject(delivery, fetched, self._codecs.decode, args, kwargs)
            ruled = with_rules(runtime, fetched, args, kwargs)
            if ruled is None or (delivery.deliveries > 1 and self._has_steps(delivery)):
                return None
            if any(dependency.into is not None for dependency in envelope.after):
                ruled = with_arguments(runtime, ruled, args, kwargs)
            return Outcome(hand_over(runtime, delivery, ruled))
        except (PayloadUnavailable, StoreFull, TransportUnavailable) as error:
            return self._defer_for_outage(delivery, envelope, error)
        except DecodeError:  # `admit` reports it
            return None
        except (ConfigError, EncodeError, TransportError) as error:
            text = runtime.masked(str(error), envelope, delivery, "error")
            logger.error("job %s of %s cannot run: %s", envelope.id, envelope.task, text)
            self._events.dropped(delivery, "invalid_call", envelope)
            return Outcome(DeadLetter(delivery, "invalid_call", describe(ConfigError(text))))

    def _check_times(self, delivery: Delivery, envelope: Envelope) -> Outcome | None:
        """The outcome of a job that has to wait after its dependencies, or has waited too long."""
        if envelope.headers.keys().isdisjoint(FROM_READY.values()):
            return None
        try:
            store = None if self._runtime.capabilities is None else self._runtime.transport
            settlement = before_first_run(delivery, envelope, store, self._clock.now())
        except TransportError as error:
            return self._defer_for_outage(delivery, envelope, error)
        if isinstance(settlement, Expire):
            self._events.dropped(delivery, "expired", envelope)
        return None if settlement is None else Outcome(settlement)

    def _check_added_jobs(self, delivery: Delivery, envelope: Envelope) -> Outcome | None:
        """The outcome of a job whose earlier jobs have added others that have not succeeded."""
        if delivery.deliveries > 1 or not has_earlier_jobs(envelope):
            return None
        try:
            if self._runtime.capabilities is None:
                return None
            unmet = unmet_added_jobs(self._runtime.transport, envelope)
        except TransportError as error:
            return self._defer_for_outage(delivery, envelope, error)
        if any(job.state in TERMINAL for job in unmet):
            self._events.dropped(delivery, "dependency_failed", envelope)
            return Outcome(Delegate(delivery, (), new_id()))  # to an unknown job, so it is skipped
        for job in unmet:
            if job.held is not None and job.held.waits_for == envelope.id:
                cause = ConfigError(DEADLOCK.format(job.id))
                logger.error("job %s of %s cannot run: %s", envelope.id, envelope.task, cause)
                self._events.dropped(delivery, "deadlock", envelope)
                return Outcome(DeadLetter(delivery, "deadlock", describe(cause)))
        return Outcome(Defer(delivery, ADDED_JOBS_DELAY, behind=True)) if unmet else None

    def _has_expired(self, delivery: Delivery, expires_at: float) -> bool:
        """The store has removed the expiry of a job that has recorded a step."""
        if self._clock.now() < expires_at:
            return False
        try:
            return not self._has_steps(delivery)
        except TransportError:
            return delivery.deliveries == 1

    def _has_steps(self, delivery: Delivery) -> bool:
        """Raises `TransportError`."""
        capabilities = self._runtime.capabilities
        if capabilities is None or not capabilities.steps:
            return False
        return bool(self._runtime.transport.documents(job_kind(delivery.job_id)))

    def task_of(self, envelope: Envelope) -> Task[..., Any] | None:
        foreign = self._runtime.foreign
        return (foreign and foreign.task_for(envelope)) or self._find(envelope.task)

    def claim(self, delivery: Delivery, envelope: Envelope) -> Outcome | None:
        """Claim the dedup key. Return the job's outcome if it must not run."""
        try:
            if self._dedup.claim(delivery, envelope):
                return None
        except (StoreFull, TransportUnavailable) as error:
            return self._defer_for_outage(delivery, envelope, error)
        except TransportError as error:
            self._events.dropped(delivery, "dedup_unavailable", envelope)
            return Outcome(DeadLetter(delivery, "dedup_unavailable", describe(error)))
        key = self._runtime.masked(str(envelope.dedup), envelope, delivery)
        logger.info("job %s skipped: dedup key %r is taken", delivery.job_id, key)
        self._events.dropped(delivery, "duplicate", envelope)
        return Outcome(Ack(delivery, skipped(envelope)))

    def _defer_for_outage(
        self, delivery: Delivery, envelope: Envelope, error: TransportError
    ) -> Outcome:
        """Defer a job while a server that it needs is unavailable. The attempt is not counted."""
        level = self._log_level(envelope, type(error).__name__)
        logger.log(level, "job %s is deferred: %s", delivery.job_id, error)
        if self._emitter.active:
            self._events.emit(JobDeferred, delivery, envelope, reason="unavailable", parked=False)
        return Outcome(Defer(delivery, OUTAGE_DELAY, behind=True))

    def park(self, delivery: Delivery, reason: str, envelope: Envelope | None = None) -> Outcome:
        """Park a job until a worker can run it. The last retry is at ``park_ttl`` exactly, so that
        a worker reports the dead letter before maintenance creates it."""
        now = self._clock.now()
        left = self._park_ttl - (0.0 if delivery.parked_at is None else now - delivery.parked_at)
        if delivery.parked_at is not None and left <= 0:
            self._events.dropped(delivery, reason, envelope)
            return Outcome(DeadLetter(delivery, reason, describe(UNRUNNABLE[reason])))
        delay = min(self._park_delays.next(delivery.parked_at, now), max(0.0, left))
        if envelope and self._emitter.active:
            self._events.emit(JobDeferred, delivery, envelope, reason=reason, parked=True)
        return Outcome(Defer(delivery, delay, reason, self._park_ttl, behind=True))


def never_ran(letter: DeadLetter) -> bool:
    """Whether a dead letter was created without an attempt. The reason is not enough to tell,
    because a task can reject its job with any reason."""
    unrunnable = UNRUNNABLE.get(letter.reason)
    if unrunnable is not None:
        return letter.failure == describe(unrunnable)
    if letter.reason != "malformed":
        return False
    try:
        load(letter.delivery.envelope)
    except MalformedEnvelope:
        return True
    except UnsupportedVersion:
        pass
    return False

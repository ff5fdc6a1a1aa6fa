"""The steps of one job during one run: what is recorded, and what remains to be written."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any, NoReturn, TypeVar

from msgspec.structs import replace

from taskmq.codec import JSON, TAGGED, Payload
from taskmq.codec.argument_conversion import convert
from taskmq.errors import (
    ControlSignal,
    DecodeError,
    DecryptionError,
    JobCancelled,
    JobSuspended,
    MessageError,
    RejectJob,
    StepError,
    StoreFull,
    TaskmqError,
    TransportError,
    TransportUnavailable,
)
from taskmq.jobs.active_job import active_context, without_retries
from taskmq.jobs.deliveries import INDEFINITELY, OUTAGE_DELAY, ParkWithoutKey, ReleaseInPlace
from taskmq.jobs.ids import is_stream_entry
from taskmq.jobs.value_checks import ValueCheck, result_check
from taskmq.states import JobState
from taskmq.transport import LeaseStatus, checkpoints_of
from taskmq.transport.documents import step_records as records
from taskmq.transport.documents.step_records import ChildOutcome, Kind, Records, SentSignal, Step

from .commits import Commits, Held
from .continuations import inherited_signals
from .definitions import Invocation, active_step
from .identity import Keys, check_name
from .matching import Matcher
from .values import decode_value, encode_value, within_limit

if TYPE_CHECKING:
    from taskmq.transactions.base import Transaction

    from .protocols import StepContext

__all__ = ["MAX_STEPS", "Journal"]

logger = logging.getLogger("taskmq.steps")

T = TypeVar("T")

MAX_STEPS = 10_000
"""Each resumption reads all steps of its job."""
MAX_RESULT_TYPES = 16
"""Reading annotations is a fifth of a step's CPU time, so those of recent functions are kept."""
VERIFY_AFTER = 0.25
"""Seconds without a reply from the store after which the lease is checked before a step runs. A
worker that was frozen must not repeat what its successor has recorded."""
FIRST_PAUSE, MAX_PAUSE = 0.05, 1.0
SHORT_DELAY = 0.001
ROLLED_BACK = (
    "job %s is suspended, and the writes of its step %r were rolled back. The step runs again when "
    "the job resumes. Commit before a wait"
)


class Journal:
    """Methods that may reach the store block; `key` does not. Only the holder of the job's lease
    can write, so what is read at the start stays valid for the whole run."""

    def __init__(self, context: StepContext) -> None:
        self.context = context
        self.is_stored = context.delivery.token != 0
        """False for a run without a job, as by ``taskmq call --local``. Nothing is then written."""
        self.runtime = context._runtime
        self.suspension: JobSuspended | None = None
        """Set once a wait has left the function, which may have caught it."""
        self.waiting: set[str] = set()
        """The keys of the waits for signals that this run is in."""
        self.keys = Keys()
        self._matcher = Matcher({})
        self.commits = Commits(context, self._save_after_commit)
        self.before_suspension: list[Callable[[], None]] = []
        """Called if the job is suspended, once the run's transactions have ended."""
        self._cursors: dict[str, Callable[[], None]] = {}
        """By key, for each iteration that has advanced: puts its cursor."""
        self._is_save_due = False
        self._store = checkpoints_of(context._runtime.transport) if self.is_stored else None
        self._records = None if self.is_stored else Records()
        self._exit: ControlSignal | None = None
        """Why the run cannot go on, apart from a suspension."""
        self._is_closed = False
        self._unconsumed: dict[str, SentSignal] | None = None
        self._result_types: dict[int, tuple[object, ValueCheck | None]] = {}
        """By the function's `id`. Each entry keeps its function alive, so that is not reused."""
        self._changes: dict[str, bytes | None] = {}
        self._next_number = 0
        self._resume_at = math.inf
        self._verified_at = context.clock.monotonic()
        self._lock = threading.RLock()

    # -- identity ----------------------------------------------------------------------------

    def key(self, kind: Kind, name: str) -> str:
        """The key of the next occurrence of an operation. Raises `StepError`."""
        check_name("a step's name", name)
        if self.running_step is not None:
            raise StepError(
                f"{kind} {name!r} is inside the step {self.running_step.rpartition(':')[2]!r}. "
                "Steps cannot be nested: call it from the task itself"
            )
        self.check_not_suspended()
        self.commits.watch.check_in_task()
        return self.keys.next(kind, name)

    def find(self, key: str, invocation: Invocation) -> str:
        """See `Matcher.match`. Raises `RejectJob`."""
        _ = self.records
        try:
            return self._matcher.match(key, invocation)
        except StepError as error:
            raise self.reject("ambiguous_steps", error) from error

    def open_branch(self, first_key: str) -> None:
        """See `Keys.open_branch`. The records must have been read."""
        self.keys.open_branch(first_key, self.records.steps.get(first_key))

    @property
    def running_step(self) -> str | None:
        """The key of the step that the caller is inside."""
        active = active_step.get()
        return active[1] if active is not None and active[0] is self else None

    # -- reading -----------------------------------------------------------------------------

    @property
    def records(self) -> Records:
        """The job's documents, read on first use."""
        if self._records is None:
            with self._lock:
                if self._records is None:
                    self._require_job()
                    known = self._read()
                    numbers = [step.number for step in known.steps.values()]
                    self._next_number = max(numbers, default=-1) + 1
                    self._matcher = Matcher(known.steps)
                    self._records = known
        return self._records

    @property
    def has_records(self) -> bool:
        """Whether `records` and `find` no longer block."""
        return self._records is not None

    def replays_from_memory(self, key: str) -> bool:
        """Whether the result of this finished operation can be returned without blocking."""
        step = self.records.steps[key]
        if step.kind == "run" or step.has_handles or step.changed_states:
            return False
        return _is_inline(self.records.signals[step.signal].value if step.signal else step.value)

    def refresh(self) -> None:
        """Read the signals and outcomes that have arrived since the run began."""
        with self._lock:
            known, latest = self.records, self._read()
            known.signals = {key: known.signals.get(key, s) for key, s in latest.signals.items()}
            known.outcomes, self._unconsumed = known.outcomes | latest.outcomes, None

    def take_signal(self, key: str, wait: Step, hint: object) -> Step | None:
        """End a wait with the oldest signal that it accepts, if there is one.

        Raises `DecodeError` once for a value that does not fit ``hint``. The wait then stays open.
        """
        with self._lock:
            known = self.records
            if self._unconsumed is None:
                self._inherit_signals(known)
                self._unconsumed = known.unconsumed_signals()
            for document, signal in self._unconsumed.items():
                if signal.is_for(wait) and self._fits(key, wait, document, hint):
                    del self._unconsumed[document]
                    known.steps[key] = replace(wait, is_done=True, signal=document)
                    return known.steps[key]
            return None

    def _fits(self, key: str, wait: Step, document: str, hint: object) -> bool:
        if hint is None:
            return True
        signal = self.records.signals[document]
        value = self.decode(signal.value)
        try:
            convert(value, hint, self.runtime.codecs.adapters)
        except DecodeError as error:
            if signal.is_refused:
                return False
            refused = replace(signal, wait=wait.wait_id, is_refused=True)
            self._changes |= self.records.rename_signal(document, refused)
            self._unconsumed = None
            self.record(key, wait)
            raise DecodeError(
                f"the value of signal {signal.name!r} does not fit its wait: {error}. After a "
                "retry or a replay, the job waits for another signal"
            ) from None
        return True

    def _inherit_signals(self, known: Records) -> None:
        found = self.through_outage(
            lambda: inherited_signals(self.runtime.transport, self.context.envelope)
        )
        sent = {(each.name, each.order) for each in known.signals.values()}  # also if renamed
        found = {key: each for key, each in found.items() if (each.name, each.order) not in sent}
        if added := {key: each for key, each in found.items() if key not in known.signals}:
            self._changes |= {key: records.encode(each) for key, each in added.items()}
            known.signals = dict(
                sorted((known.signals | added).items(), key=lambda item: item[1].order)
            )

    def _require_job(self) -> None:
        """A stream entry is not in the job store. A release with a delay moves it there."""
        context = self.context
        if is_stream_entry(context.id, context.task):
            (job,) = self.through_outage(lambda: self.runtime.transport.get([context.id]))
            if job is None or job.state != JobState.RUNNING:
                self._exit = ReleaseInPlace("needs_store", delay=SHORT_DELAY)
                raise self._exit

    def _read(self) -> Records:
        return self.through_outage(lambda: records.read(self.runtime.transport, self.context.id))

    # -- writing -----------------------------------------------------------------------------

    def begin(self, kind: Kind, name: str, invocation: Invocation | None = None) -> Step:
        """The record of an operation that is about to have its first effect.

        Raises `JobCancelled`, and `RejectJob` if the job has too many steps.
        """
        if self._is_closed:
            raise JobCancelled(f"{kind} {name!r} did not start: the run of its job has ended")
        self._verify_lease()
        self.check_cancelled()
        with self._lock:
            if len(self.records.steps) >= MAX_STEPS:
                problem = (
                    f"{kind} {name!r} is over the limit of {MAX_STEPS:,} steps in one job. Loop "
                    "with iterate(), or continue in a new job with ctx.replace()"
                )
                raise self.reject("too_many_steps", StepError(problem))
            self._is_save_due |= self.keys.enter_scopes() | self.commits.release()
            if self._is_save_due and kind == "step":
                self.save()
            self._next_number += 1
            return Step(
                kind=kind,
                name=name,
                number=self._next_number - 1,
                at=self.context.clock.now(),
                inputs=b"" if invocation is None else invocation.inputs,
                is_concurrent=invocation is not None and self._matcher.is_concurrent(invocation),
            )

    def _verify_lease(self) -> None:
        context = self.context
        if self.is_stored and context.clock.monotonic() - self._verified_at > VERIFY_AFTER:
            check = self.runtime.transport.check
            self._note(self.through_outage(lambda: check([context.delivery])[0]))
        if context.is_reclaimed:
            self.check_cancelled()

    def result_type(self, function: Callable[..., object]) -> ValueCheck | None:
        """The check that encodes and restores a function's values."""
        known = self._result_types.get(id(function))
        if known is None:
            hint = None
            with suppress(TypeError, ValueError):  # a callable without annotations
                hint = result_check(function, self.runtime.codecs.adapters)
            if len(self._result_types) >= MAX_RESULT_TYPES:
                self._result_types.clear()
            known = self._result_types[id(function)] = function, hint
        return known[1]

    def encode(self, what: str, value: object, hint: object = None) -> Payload:
        """A value as it is stored. Raises `EncodeError` and `MessageTooLarge`."""
        codec = self.context.envelope.codec
        payload = encode_value(self.runtime, what, value, hint=hint, codec=codec)
        return within_limit(self.runtime, self.context.id, what, payload)

    def decode(self, payload: Payload | None, hint: object = None) -> Any:
        """A stored value. Raises `DecodeError`."""
        if _is_inline(payload):  # each resumption decodes every step's value
            return decode_value(self.runtime, payload, hint)
        return self.through_outage(lambda: decode_value(self.runtime, payload, hint))

    def put(self, key: str, step: Step) -> None:
        """Add a record to the next write."""
        with self._lock:
            self.records.steps[key] = step
            self._changes[key] = records.encode(step)

    def put_outcome(self, step: Step, outcome: list[ChildOutcome] | None) -> None:
        """Add to the next write a document that is deleted with its step. ``None`` deletes it."""
        if step.outcome is not None:
            name = records.outcome_name(step.outcome)
            with self._lock:
                self.records.outcomes[name] = outcome or []
                self._changes[name] = None if outcome is None else records.encode(outcome)

    def record(self, key: str, step: Step) -> Step:
        """Store a record now. Raises as `save` does."""
        self.put(key, step)
        self.save()
        return step

    def mark_done(self, key: str, step: Step) -> None:
        """Add to the next write that a sleep or a run has ended."""
        if not step.is_done:
            self.put(key, replace(step, is_done=True))

    def delete(self, key: str) -> None:
        """Delete a record now. Raises as `save` does."""
        with self._lock:
            self._forget([key])
        self.save()

    def record_with_commit(
        self, key: str, step: Step, written: Sequence[Transaction], connection: object | None
    ) -> None:
        """Record a step once the transactions in which it has written have committed. If the store
        is in the database of ``connection``, the record is part of that transaction."""
        is_created = None
        if connection is not None and self.is_stored:
            if not self.commits.store_locks():
                self.context._flush_output()
            try:
                is_created = self.commits.write_within(
                    written[0], connection, key, records.encode(step)
                )
            except (TransportUnavailable, StoreFull) as error:  # it has aborted the transaction
                raise self._defer(error) from error
        if is_created is False:
            self._exit = ReleaseInPlace("recorded_by_another_run", delay=SHORT_DELAY)
            raise self._exit
        held = Held(self.commits.pending(written), partial(self.put, key, step), key)
        held.is_in_transaction = bool(is_created)
        self.commits.held.append(held)
        if is_created:
            self._verify_lease()  # a successor may have recorded the step, and finished its item

    def is_recorded(self, key: str) -> bool:
        """Whether a step is recorded, or its transaction is still open."""
        self.release()
        return key in self.records.steps or any(
            each.key == key for each in tuple(self.commits.held)
        )

    def release(self) -> None:
        """Add the records whose transactions have committed to the next write."""
        with self._lock:
            self._is_save_due |= self.commits.release()

    def _save_after_commit(self) -> None:
        """An error must not stop the application's callbacks. The next write raises it."""
        if not self._is_closed:
            with suppress(ControlSignal, MessageError, TransportError):
                self.save()

    def advance(self, key: str, put_cursor: Callable[[], None], finished: Sequence[str]) -> None:
        """Move an iteration with the next write, which also deletes the steps of finished items."""
        if not finished:
            self._cursors[key] = put_cursor
            return
        with self._lock:
            self._cursors[key] = put_cursor
            for inner in finished:
                self._cursors.pop(inner, None)
            self._forget([inner for inner in finished if inner in self.records.steps])

    def _forget(self, keys: Iterable[str]) -> None:
        """The signals that these steps consumed stay consumed."""
        known = self.records
        for name in known.documents_of(keys):
            step = known.steps.pop(name, None)
            known.outcomes.pop(name, None)
            self._changes[name] = None
            if step is not None and step.signal is not None:
                used = known.signals[step.signal] = replace(known.signals[step.signal], value=None)
                self._changes[step.signal] = records.encode(used)

    def save(self) -> None:
        """Write all changes atomically, unless the task itself has locked the store. Raises
        `JobCancelled` if the lease is lost."""
        with self._lock:
            self.commits.release()
            if not self._is_closed and (locks := self.commits.store_locks()):
                self.commits.pending(locks)  # saves after the commit
                self._is_save_due = True
                return
            self._is_save_due = False
            for key in list(self._cursors):
                put_cursor = self._cursors.pop(key)
                try:
                    put_cursor()
                except BaseException:  # no later write may delete its items' steps without it
                    self._cursors.setdefault(key, put_cursor)
                    raise
            store, delivery, changes = self._store, self.context.delivery, self._changes
            if store is not None and changes:
                self.context._flush_output()  # a recorded step does not emit its chunks again
                self._note(self.through_outage(lambda: store.checkpoint(delivery, changes)))
            self._changes = {}
        if changes and self.context.is_reclaimed:
            self.check_cancelled()

    def check_cancelled(self) -> None:
        """Raises `JobCancelled` if the job is revoked or its lease is lost."""
        try:
            self.context.check_cancelled()
        except JobCancelled as cancelled:
            self._exit = self._exit or cancelled
            raise

    def _note(self, status: LeaseStatus) -> None:
        self._verified_at = self.context.clock.monotonic()
        if status is not LeaseStatus.HELD:
            self.context.is_reclaimed = self.context.is_reclaimed or status is LeaseStatus.LOST
            self.context.cancelled = True
        if status is LeaseStatus.LOST:
            # The job must not be revoked: after Redis has lost it, its worker may restore it with
            # the same lease. If another worker has the job, the release has no effect.
            self._exit = ReleaseInPlace("lease_lost", delay=SHORT_DELAY)

    def through_outage(self, call: Callable[[], T]) -> T:
        """Retry a call for as long as a lease lasts, then give the job back uncounted."""
        deadline, pause = time.monotonic() + self.runtime.config.lease, FIRST_PAUSE
        while True:
            try:
                with without_retries():
                    return call()
            except DecryptionError as error:
                if self.context.delivery.parked_at is None:
                    logger.warning("job %s cannot resume: %s", self.context.id, error)
                self._exit = ParkWithoutKey(str(error), delay=OUTAGE_DELAY)
                raise self._exit from error
            except (TransportUnavailable, StoreFull) as error:
                context = self.context
                if context.is_reclaimed or context.is_stopping or time.monotonic() > deadline:
                    raise self._defer(error) from error
            time.sleep(pause)
            pause = min(MAX_PAUSE, 2 * pause)

    # -- leaving the function ----------------------------------------------------------------

    def _defer(self, error: TransportError) -> ControlSignal:
        logger.warning("job %s is deferred: %s", self.context.id, error)
        self._exit = ReleaseInPlace("unavailable", delay=OUTAGE_DELAY)
        return self._exit

    def reject(self, reason: str, error: Exception) -> ControlSignal:
        """The exception that fails the job without a retry."""
        self._exit = RejectJob(reason, error=error)
        return self._exit

    def watch_endings(self, what: str, step: str | None = None) -> Callable[[], None]:
        """A function to call before a step or an item is recorded. A later run would skip it, and
        so the endings that it has asked for since this call: a control signal is raised, and
        ``replace`` or ``extend`` fails the job."""
        context = active_context.get()
        endings = [] if context is None else context.endings
        earlier = len(endings)

        def check() -> None:
            for ending, origin in reversed(endings[earlier:]):
                if step is not None and origin not in (step, None):
                    continue  # that of a concurrent step
                if isinstance(ending, BaseException):
                    raise ending
                problem = (
                    f"{what} has called ctx.replace() or ctx.extend(), and a resumed job would "
                    "skip that call. Call it from the task itself, after the step or the loop"
                )
                raise self.reject("ending_in_step", StepError(problem))

        return check

    @property
    def restarts_now(self) -> bool:
        """Whether ``restart_after_steps`` applies. It would roll back what is held."""
        return self.runtime.config.restart_after_steps and not self.commits.held

    def resume_by(self, deadline: float | None) -> None:
        """Note an unfinished wait. The job resumes at the earliest of their deadlines."""
        if deadline is not None:
            self._resume_at = min(self._resume_at, deadline)

    def suspend(self) -> NoReturn:
        """Leave the function."""
        self.suspension = self.suspension or JobSuspended()
        raise self.suspension

    def restart(self) -> NoReturn:
        """Leave the function, and return the job to its queue at once."""
        self.resume_by(0.0)
        self.suspend()

    def check_not_suspended(self) -> None:
        """For a function that has returned: raise the suspension that it has caught, if any."""
        if self.suspension is not None:
            raise self.suspension

    def finish(self) -> None:
        """End a run whose function has returned. Raises the signal with which a step has tried to
        end the run, unless that is a cancellation, which a task may handle."""
        self.check_not_suspended()
        if isinstance(self._exit, RejectJob | ReleaseInPlace) and self._exit.__traceback__:
            raise self._exit
        self._drop_references()

    def _drop_references(self) -> None:
        """The journal is in a reference cycle, and would keep the task's connections open."""
        self.commits.watch.close()
        self._result_types.clear()

    def is_suspension(self, error: BaseException) -> bool:
        """Whether an error is the run's suspension, alone or from a task group."""
        members: Sequence[BaseException] = getattr(error, "exceptions", ())
        return error is self.suspension or (bool(members) and all(map(self.is_suspension, members)))

    @contextmanager
    def ending_as_success(self) -> Iterator[None]:
        """Around the teardown of injected values. If it fails, so does the attempt."""
        try:
            yield
        except BaseException:
            self.suspension = None
            raise

    @property
    def cause(self) -> ControlSignal | None:
        """What a step has raised to end this run, if anything."""
        return self.suspension or self._exit

    def close(self, raised: BaseException) -> BaseException:
        """Save the cursors and the committed steps of a run that has raised, and return the cause
        of its end. A cause that a step has raised stands even if it was wrapped, as by a task
        group, or replaced."""
        self._is_closed, cause = True, self.cause or raised
        try:
            with self._lock:
                self.commits.close(raised)
                if self.suspension is not None and self._resume_at:  # not for a restart
                    self._cancel_other_waits()
            self.save()
            for action in self.before_suspension if self.suspension else ():
                action()
        except (ControlSignal, TaskmqError) as error:
            self.resume_by(self.context.clock.now() + OUTAGE_DELAY)
            if not self.context.is_reclaimed:
                logger.warning("the progress of job %s is not saved: %s", self.context.id, error)
        self._drop_references()
        if self.suspension is not None:
            if self.commits.rolled_back is not None:
                logger.warning(
                    ROLLED_BACK, self.context.id, self.commits.rolled_back.split(":", 3)[3]
                )
            left = self._resume_at - self.context.clock.now()
            self.suspension.delay = max(0.0, min(left, INDEFINITELY))
            if self.is_stored and self.suspension.delay and self.context.envelope.dedup is not None:
                self._guard_dedup_key(self.suspension)
        return cause

    def _cancel_other_waits(self) -> None:
        """Senders must not be offered a wait that has lost a race, or that a deploy has removed."""
        for key, step in list(self.records.steps.items()):
            if step.is_waiting and key not in self.waiting:
                self.put(key, replace(step, is_cancelled=True))

    def _guard_dedup_key(self, suspension: JobSuspended) -> None:
        """A suspended job keeps its dedup key, so a built-in job has to release it if this one is
        deleted meanwhile. If that cannot be stored, the job resumes soon and tries again."""
        try:
            self.context._submit_cleanup()
        except TaskmqError as error:
            logger.warning("job %s resumes early: %s", self.context.id, error)
            suspension.delay = min(suspension.delay, OUTAGE_DELAY)


def _is_inline(payload: Payload | None) -> bool:
    """Whether decoding needs neither the payload store nor one of the application's codecs."""
    return payload is None or payload.codec in (JSON, TAGGED)

"""List, edit, replay and delete an app's dead letters."""

from __future__ import annotations

import logging
import math
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Protocol

import msgspec

from taskmq.base.clock import Clock
from taskmq.base.durations import Duration
from taskmq.base.slices import pages_of
from taskmq.base.units import to_seconds
from taskmq.base.warn_once import warn_once
from taskmq.codec import ENCRYPTED, CodecRegistry, is_built_in
from taskmq.codec.decimal_fields import with_decimal_text
from taskmq.errors import ConfigError, DecodeError, DecryptionError, MessageError, UnknownJob
from taskmq.jobs.envelope import (
    Envelope,
    Sealed,
    decode_arguments,
    embed,
    has_arguments,
    load,
    try_load,
)
from taskmq.jobs.value_checks import UNANNOTATED_ARGUMENTS, UNKNOWN_PARAMETERS, ArgumentCheck
from taskmq.records import JobFilter, JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport import Transport
from taskmq.transport.job_states import states_of
from taskmq.transport.revival import revive

from .workflow_retry import Revival, has_other_dead_letters, plan_revival, with_stale_losses

__all__ = ["DeadLetterBox", "bury_with_logs"]

logger = logging.getLogger("taskmq")

PAGE = 500
MAX_PRUNED = 1000


class _Spec(Protocol):
    @property
    def type_check(self) -> ArgumentCheck | None: ...


class _Task(Protocol):
    @property
    def _taskmq_spec(self) -> _Spec: ...


class _Tasks(Protocol):
    def find(self, name: str) -> _Task | None: ...


class JobAccess(Protocol):
    """The parts of an app that are needed to read and rewrite stored jobs."""

    @property
    def transport(self) -> Transport: ...
    @property
    def job_store(self) -> Transport: ...
    @property
    def clock(self) -> Clock: ...
    @property
    def codecs(self) -> CodecRegistry: ...
    @property
    def tasks(self) -> _Tasks: ...
    def fetch(self, envelope: Envelope) -> Envelope: ...
    def seal_envelope(self, envelope: Envelope) -> Sealed: ...


class DeadLetterBox:
    """``app.dead_letters``: the jobs that failed permanently, with their arguments, reason,
    traceback and history. By default they are kept until you replay or purge them.

    >>> for letter in app.dead_letters.list(queue="email"):
    ...     print(letter.id, letter.dead_reason, letter.failure.message)
    """

    def __init__(
        self, runtime: JobAccess, checked_edit: Callable[[JobRecord, Envelope, Envelope], Envelope]
    ) -> None:
        self._runtime = runtime
        self._checked_edit = checked_edit

    def list(
        self, *, queue: str | None = None, task: str | None = None, limit: int | None = None
    ) -> Iterator[JobRecord]:
        """Yield the dead letters, oldest first. They are read a page at a time."""
        after, left = None, limit
        while left is None or left > 0:
            page = self._runtime.job_store.find(
                JobFilter(
                    dead=True,
                    queue=queue,
                    task=task,
                    after=after,
                    limit=PAGE if left is None else min(PAGE, left),
                )
            )
            yield from page
            if len(page) < PAGE:
                return
            after = page[-1].id
            left = None if left is None else left - len(page)

    def get(self, job_id: str) -> JobRecord:
        """Return one dead letter. Raises `UnknownJob` if that job is not a dead letter."""
        transport = self._runtime.job_store
        record = transport.get([job_id])[0]
        if record is None:  # a broker has to search its dead-letter queue
            record = next(iter(transport.find(JobFilter(dead=True, ids=(job_id,)))), None)
        if record is None or record.dead_reason is None:
            raise UnknownJob(f"no dead letter {job_id}")
        return record

    def replay(
        self,
        job_id: str,
        *,
        args: Sequence[Any] | None = None,
        kwargs: Mapping[str, Any] | None = None,
        queue: str | None = None,
        from_step: str | None = None,
    ) -> None:
        """Queue a dead letter again with the same id, as attempt 1. It keeps its history and steps.

        ``args``, ``kwargs`` and ``queue`` replace the job's own. ``from_step`` names a step to run
        again, with those recorded after it; the waits among them need new signals. An ``expires``
        that has passed is removed. With a workflow's last dead letter, the jobs that it has
        cancelled come back too. A parked job can be edited in the same way, which uses an attempt.

        Raises `UnknownJob`, `EncodeError`, `MessageTooLarge`, `StepError` for an unknown step, and
        `DecodeError` if it needs the job's arguments and they are unreadable or were not kept.
        Raises `ConfigError` if the arguments do not fit the task, the queue looks mistyped, or
        later jobs of its workflow were deleted. The job is unchanged after an error.
        """
        edit, letter = _Edit(args, kwargs, queue), self._editable(job_id)
        if letter.dead_reason is None:
            self._edit_parked(letter, edit, from_step)
            return
        if (args is None or kwargs is None) and _lacks_arguments(letter):
            raise DecodeError(
                f"the arguments of dead letter {job_id} were too large to keep: give both args "
                "and kwargs to replay it"
            )
        edited = self._envelopes([letter], edit)
        others = self._ended_by(letter.workflow, {job_id})
        if from_step is not None:
            from .steps import drop_steps

            drop_steps(self._runtime.job_store, job_id, from_step)
        if not self._replay([letter], edited, others):
            raise UnknownJob(f"no dead letter {job_id}")

    def replay_all(self, *, queue: str | None = None, task: str | None = None) -> int:
        """Queue every dead letter again, as `replay` does. Return the count."""
        return self.replay_letters(list(self.list(queue=queue, task=task)))

    def replay_letters(self, letters: Sequence[JobRecord]) -> int:
        """Queue these dead letters again, unchanged. Return how many were still dead letters.

        Dead letters without stored arguments, and those of a workflow that cannot be retried, are
        left in place, with a warning.
        """
        whole = [letter for letter in letters if not _lacks_arguments(letter)]
        if skipped := len(letters) - len(whole):
            logger.warning("%d dead letters stay: their arguments were too large to keep", skipped)
        by_workflow = defaultdict(list)
        for letter in whole:
            by_workflow[letter.workflow].append(letter)
        count = 0
        for workflow, each in by_workflow.items():
            try:
                others = self._ended_by(workflow, {letter.id for letter in each})
            except ConfigError as error:
                logger.warning("%s", error)
            else:
                count += self._replay(each, self._envelopes(each, NO_EDIT), others)
        return count

    def purge(self, *, queue: str | None = None, task: str | None = None) -> int:
        """Delete dead letters permanently. Return the count."""
        letters = self.list(queue=queue, task=task)
        return bury_with_logs(self._runtime.job_store, [letter.id for letter in letters])

    def prune(self, *, ttl: Duration | None = None, keep: int | None = None) -> int:
        """Delete dead letters that failed more than ``ttl`` ago, and all but the newest ``keep``.
        Return the count. One call deletes at most 1,000, so that it stays short."""
        transport = self._runtime.job_store
        excess = 0 if keep is None else sum(each.dead for each in transport.stats()) - keep
        cutoff = -math.inf if ttl is None else self._runtime.clock.now() - to_seconds("ttl", ttl)
        expired = []
        for number, letter in enumerate(self.list()):
            if number < excess or (letter.finished_at or math.inf) <= cutoff:
                expired.append(letter.id)
            elif letter.enqueued_at > cutoff:  # later letters are newer still
                break
            if len(expired) == MAX_PRUNED:
                break
        return transport.bury(expired) if expired else 0

    def _editable(self, job_id: str) -> JobRecord:
        """A dead letter or a parked job. Raises `UnknownJob`."""
        (job,) = self._runtime.job_store.get([job_id])
        is_parked = job is not None and job.parked_reason is not None and job.state not in TERMINAL
        return job if job is not None and is_parked else self.get(job_id)

    def _edit_parked(self, job: JobRecord, edit: _Edit, from_step: str | None) -> None:
        from .parked_jobs import replace_parked

        if edit == NO_EDIT or from_step is not None:
            raise ConfigError(
                f"job {job.id} is parked, not dead: change its arguments or its queue"
            )
        edited = self._edited(job, edit, self._runtime.clock.now())
        replace_parked(self._runtime.job_store, self._runtime.clock, job, edited)

    def _retry(self, revival: Revival) -> int:
        """Carry out a workflow's retry. Returns the number of failed and expired jobs."""
        ids = [letter.id for letter in revival.letters]
        letters = list(filter(None, states_of(self._runtime.job_store, ids, with_envelopes=True)))
        expired = sum(job.state is JobState.EXPIRED for job in revival.jobs)
        return self._replay(letters, self._envelopes(letters, NO_EDIT), revival.jobs) + expired

    def _ended_by(self, workflow: str | None, ids: set[str]) -> Sequence[JobRecord]:
        """The jobs to revive with these dead letters of a workflow. Raises `ConfigError`."""
        store = self._runtime.job_store
        if workflow is None or has_other_dead_letters(store, workflow, ids):
            return ()
        return plan_revival(store, workflow, lambda job: job.id in ids).jobs

    def _replay(
        self,
        letters: Sequence[JobRecord],
        edited: Mapping[str, Sealed],
        others: Sequence[JobRecord],
    ) -> int:
        """The dead letters come last, so that a call that was cut short can be repeated."""
        store, count = self._runtime.job_store, 0
        stale = with_stale_losses(store, letters, others)
        self._revive(others)
        for page in pages_of([job.id for job in reversed(letters) if job.id in stale], PAGE):
            count += sum(revive(store, page, _among(edited, page)))
        for page in pages_of([job.id for job in letters if job.id not in stale], PAGE):
            count += sum(store.replay(page, _among(edited, page)))
        if count and any(map(_cancels_others, letters)):
            # A large workflow is cancelled in slices, which may have gone on meanwhile.
            with suppress(ConfigError):
                self._revive(self._ended_by(letters[0].workflow, set()))
        return count

    def _revive(self, jobs: Sequence[JobRecord]) -> None:
        """Dependents come first, so that no call to the store has many jobs to restore."""
        store, now = self._runtime.job_store, self._runtime.clock.now()
        late = [job.id for job in jobs if _has_expired(job, now)]
        found = filter(None, states_of(store, late, with_envelopes=True))
        edited = {job.id: self._edited(job, NO_EDIT, now) for job in found}
        for page in pages_of([job.id for job in reversed(jobs)], PAGE):
            revive(store, page, _among(edited, page))

    def _envelopes(self, letters: Sequence[JobRecord], edit: _Edit) -> dict[str, Sealed]:
        now = self._runtime.clock.now()
        for letter in letters:
            _warn_if_unique(letter)
        return {
            letter.id: self._edited(letter, edit, now)
            for letter in letters
            if edit != NO_EDIT or _has_expired(letter, now)
        }

    def _edited(self, letter: JobRecord, edit: _Edit, now: float) -> Sealed:
        before = envelope = load(letter.envelope)
        changes: dict[str, Any] = {} if edit.queue is None else {"queue": edit.queue}
        if _has_expired(letter, now):
            changes["expires_at"] = None
        if edit.args is not None or edit.kwargs is not None:
            stored = envelope
            envelope, args, kwargs = _arguments(self._runtime, envelope, edit)
            before = envelope
            codec, (a, k) = self._encoded(envelope, args, kwargs)
            is_json = self._runtime.codecs.is_json(codec)
            changes |= {
                "codec": codec,
                "args": embed(a, is_json=is_json),
                "kwargs": embed(k, is_json=is_json),
            }
            if stored.headers:
                from .masking.reprs import headers_after_edit  # workers never need it

                changes["headers"] = headers_after_edit(stored, a, k)
        edited = msgspec.structs.replace(envelope, **changes)
        if edit != NO_EDIT:
            edited = self._checked_edit(letter, before, edited)
        return self._runtime.seal_envelope(edited)

    def _encoded(
        self, envelope: Envelope, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> tuple[str, Sequence[bytes]]:
        codecs = self._runtime.codecs
        if not is_built_in(envelope.codec):  # other codecs may not know an `ExactNumber`
            return codecs.encode_many(tuple(with_decimal_text([args, kwargs], ())), envelope.codec)
        task = self._runtime.tasks.find(envelope.task)
        check = UNKNOWN_PARAMETERS if task is None else task._taskmq_spec.type_check
        return codecs.dump(
            (check or UNANNOTATED_ARGUMENTS).write(args, kwargs, codecs, envelope.after)
        )


@dataclass(frozen=True)
class _Edit:
    """The changes that a replay makes; ``None`` keeps the stored value."""

    args: Sequence[Any] | None = None
    kwargs: Mapping[str, Any] | None = None
    queue: str | None = None


NO_EDIT = _Edit()


def bury_with_logs(store: Transport, job_ids: Sequence[str]) -> int:
    """Delete dead letters and their logs. Return the count."""
    from taskmq.transport.documents import job_logs  # most workers never need it

    count = store.bury(job_ids)
    if count and job_logs.can_keep(store):
        job_logs.delete_orphans(store, job_ids)
    return count


def _among(envelopes: Mapping[str, Sealed], job_ids: Sequence[str]) -> dict[str, Sealed]:
    return {job_id: envelopes[job_id] for job_id in job_ids if job_id in envelopes}


def _cancels_others(letter: JobRecord) -> bool:
    envelope = try_load(letter.envelope) if letter.workflow else None
    return envelope is not None and envelope.fail_fast


def _warn_if_unique(letter: JobRecord) -> None:
    envelope = try_load(letter.envelope) if b'"unique"' in letter.envelope else None
    if envelope is not None and envelope.unique is not None:
        warn_once(
            "unique in replay",
            letter.task,
            f"{letter.task} has a unique key, but a replayed job is never merged or debounced: "
            f"job {letter.id} runs even if a newer job has its key",
        )


def _lacks_arguments(letter: JobRecord) -> bool:
    try:
        return not has_arguments(load(letter.envelope))
    except MessageError:
        return False


def _has_expired(letter: JobRecord, now: float) -> bool:
    return letter.expires_at is not None and letter.expires_at <= now


def _arguments(
    runtime: JobAccess, envelope: Envelope, edit: _Edit
) -> tuple[Envelope, list[Any], dict[str, Any]]:
    """The envelope and the edited arguments. The old ones are not decoded if both are replaced."""
    if envelope.codec == ENCRYPTED:
        raise DecryptionError
    if edit.args is not None and edit.kwargs is not None:
        return envelope, list(edit.args), dict(edit.kwargs)
    envelope = runtime.fetch(envelope)
    args, kwargs = decode_arguments(envelope, runtime.codecs.exact)
    args = args if edit.args is None else list(edit.args)
    return envelope, args, kwargs if edit.kwargs is None else dict(edit.kwargs)

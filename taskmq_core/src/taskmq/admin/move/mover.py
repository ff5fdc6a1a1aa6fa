"""The stages of a move: check, copy, verify and release.

Copied jobs are on hold until all of them are verified. So no job runs before its dependents, keys
and pauses have arrived, and a slice can be copied twice. After the verification, none is copied
again.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NoReturn

from msgspec.structs import replace

from taskmq.base.clock import Clock
from taskmq.errors import ConfigError
from taskmq.records import WorkerRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport import Transport, clock_offset
from taskmq.transport.transfer import (
    ON_HOLD,
    Deadlines,
    JobSnapshot,
    exporter_of,
    importer_of,
    without_eviction,
)
from taskmq.transport.wrappers import StoreWrapper

from . import checks
from .checkpoint import CheckpointStore
from .errors import MoveError, SourceChangedError
from .inventory import Inventory, chained
from .sections import SectionCopier

__all__ = ["DIRECTIONS", "Mover", "Outcome"]

DIRECTIONS = (
    "taskmq move copies from SQLite to PostgreSQL or Redis. With a broker, name its state stores"
)
STILL_WRITTEN = (
    "a producer or worker wrote to the source during the move. Stop it and run this command again"
)
STILL_WRITTEN_ON_HOLD = f"{STILL_WRITTEN}; the copied jobs are on hold until then"
MAX_EXAMPLES = 5

Report = Callable[[str, int, int | None], None]
"""Takes a stage, the jobs that it has handled, and their total if that is known."""


@dataclass(frozen=True)
class Outcome:
    """The result of a completed move."""

    states: Counter[JobState]
    """The source's jobs."""
    was_complete: bool
    """An earlier run had already moved everything."""
    counts: Counter[str]
    """The other entries that this run has copied, by kind."""
    conflicts: int
    """The entries for which the target has kept a value of its own."""
    conflict_examples: list[str]
    differences: int
    """The jobs that failed the verification, which ``force`` has overridden."""


class Mover:
    """Moves one store's contents to another, and only reads the source.

    ``has_exited`` says whether a registered worker is certainly dead. Raises `ConfigError` for a
    direction that the stores do not support.
    """

    def __init__(
        self,
        source: Transport,
        target: Transport,
        *,
        clock: Clock,
        has_exited: Callable[[WorkerRecord], bool],
        report: Report,
    ) -> None:
        exporter = exporter_of(source)
        if exporter is None:
            raise _unsupported(source, "source", "exporter")
        importer = importer_of(target)
        if importer is None:
            raise _unsupported(target, "target", "importer")
        self._source, self._exporter = source, exporter
        self._target, self._importer = target, importer
        self._clock, self._has_exited, self._report = clock, has_exited, report
        self._checkpoint = CheckpointStore(target)

    def run(self, *, force: bool = False) -> Outcome:
        """Do what is left of the move. Raises `MoveError` or a `TransportError`.

        With ``force``, jobs are released even if one of the stores has changed or lost some.
        """
        with without_eviction(self._target):  # it would delete the jobs just copied
            return self._run(force)

    def _run(self, force: bool) -> Outcome:
        before = self._checkpoint.current
        try:
            inventory = self._check()
        except SourceChangedError:
            if force and before.released < before.verified:
                self._release_despite_changes()
            raise
        self._copy_jobs(inventory)
        # A section that has not changed is not copied again: the target's users may have edited it.
        changed = {name for name, _ in inventory.sections.items() - before.sections.items()}
        copier = SectionCopier(self._target, self._importer, self._clock)
        copier.copy(self._source, self._exporter, changed)
        differences = self._verify(inventory, force)
        self._release(inventory)
        if any(self._exporter.jobs(inventory.last_position)):
            raise MoveError(STILL_WRITTEN)
        return Outcome(
            states=inventory.states,
            was_complete=before.released > 0 and before == self._checkpoint.current,
            counts=copier.counts,
            conflicts=copier.conflicts,
            conflict_examples=copier.conflict_examples,
            differences=differences,
        )

    def _check(self) -> Inventory:
        """Read the whole source, and refuse the move before anything is written."""
        now, checkpoint = self._clock.now(), self._checkpoint.current
        exited = checks.exited_workers(self._source, self._exporter, self._has_exited, now)
        checks.check_pending_work(self._exporter)
        capabilities = self._target.capabilities
        inventory, sent_digest = Inventory(), b""
        for jobs in self._exporter.jobs(0):
            for job in jobs:
                inventory.add_job(job)
                if job.position <= checkpoint.sent:
                    sent_digest = inventory.digest
                checks.check_lease(job.record, exited, now)
                checks.check_capabilities(job, capabilities)
                if not self._importer.allows_nul:
                    checks.check_names(checks.names_of(job))
            if sent_digest == checkpoint.digest:  # otherwise the error below explains shared ids
                new = [job for job in jobs if job.position > checkpoint.sent]
                checks.check_ids(new, self._target)
            self._report("checking", inventory.states.total(), None)
        if sent_digest != checkpoint.digest:
            raise SourceChangedError(self._changed_source_text())
        for pause in self._source.paused_workflows():
            user = f"the paused workflow {pause.workflow}"
            checks.require("workflow_pauses", capabilities.workflow_pauses, user, capabilities)
        if not self._importer.allows_nul:
            checks.check_names(self._other_names())
        inventory.add_sections(self._source, self._exporter)
        return inventory

    def _changed_source_text(self) -> str:
        checkpoint = self._checkpoint.current
        if checkpoint.released < checkpoint.verified:
            advice = "Some are still on hold: --force releases those that are unfinished here"
        elif checkpoint.verified:
            advice = "They may have run there, so moving this source could run them twice"
        else:
            advice = "None of them has run there: move to an empty schema or namespace instead"
        return (
            "the target has jobs from an earlier move, of another source or of this one before "
            f"something changed them. {advice}"
        )

    def _other_names(self) -> Iterator[str]:
        yield from (key.name for keys in self._exporter.job_keys() for key in keys)
        yield from (lease.name for leases in self._exporter.leases() for lease in leases)
        yield from (rate.gate for rates in self._exporter.rates() for rate in rates)
        yield from (each.name for documents in self._exporter.documents() for each in documents)
        yield from (each.queue + each.by + each.reason for each in self._source.paused())
        yield from (each.by + each.reason for each in self._source.paused_workflows())

    def _slices(self, stage: str, after: int, inventory: Inventory) -> Iterator[list[JobSnapshot]]:
        """The jobs behind a position, up to the last one that was checked. Reports progress."""
        done, total = 0, inventory.states.total()
        for jobs in self._exporter.jobs(after):
            checked = [job for job in jobs if job.position <= inventory.last_position]
            if not checked:
                return
            yield checked
            done += len(checked)
            self._report(stage, done, None if after else total)

    def _copy_jobs(self, inventory: Inventory) -> None:
        for jobs in self._slices("copying", self._checkpoint.current.copied, inventory):
            # The checkpoint is written first, so that its digest covers all that the target has.
            known = self._checkpoint.current
            self._checkpoint.update(
                copied=max(known.copied, jobs[0].position - 1),
                sent=max(known.sent, jobs[-1].position),
                digest=chained(known.digest, [job for job in jobs if job.position > known.sent]),
            )
            self._importer.add_jobs([_on_hold(job) for job in jobs])
        if self._checkpoint.current.digest != inventory.digest:
            raise MoveError(STILL_WRITTEN_ON_HOLD)
        self._checkpoint.update(copied=self._checkpoint.current.sent)

    def _verify(self, inventory: Inventory, force: bool) -> int:
        """Read the source again, and compare it with the first reading and with the target."""
        again, count = Inventory(), 0
        examples: list[str] = []
        verified = self._checkpoint.current.verified
        for jobs in self._exporter.jobs(0):
            if jobs[-1].position > inventory.last_position:
                raise MoveError(STILL_WRITTEN_ON_HOLD)
            for job in jobs:
                again.add_job(job)
            written = [_on_hold(job) for job in jobs if job.position > verified]
            found = list(checks.differences(written, self._target, self._clock.now()))
            count, examples = count + len(found), [*examples, *found][:MAX_EXAMPLES]
            self._report("verifying", again.states.total(), inventory.states.total())
        again.add_sections(self._source, self._exporter)
        checks.exited_workers(self._source, self._exporter, self._has_exited, self._clock.now())
        if again != inventory or self._exporter.has_pending_work():
            raise MoveError(STILL_WRITTEN_ON_HOLD)
        if count and not force:
            raise MoveError(
                f"{count:,} of {inventory.states.total():,} jobs differ in the target "
                f"({'; '.join(examples)}), so the copied jobs stay on hold. Move to an empty "
                "schema or namespace, or accept the differences with --force"
            )
        self._checkpoint.update(verified=inventory.last_position, sections=inventory.sections)
        return count

    def _release(self, inventory: Inventory) -> None:
        for jobs in self._slices("releasing", self._checkpoint.current.released, inventory):
            self._release_slice(jobs)
            self._checkpoint.update(released=jobs[-1].position)

    def _release_despite_changes(self) -> NoReturn:
        """Finish an interrupted release. Jobs may have new positions, so all are read."""
        for jobs in self._exporter.jobs(0):
            self._release_slice(jobs)
        raise MoveError(
            "released the jobs on hold that are unfinished in the source. What has changed in the "
            "source since they were copied is not in the target"
        )

    def _release_slice(self, jobs: list[JobSnapshot]) -> None:
        if unfinished := [job for job in jobs if job.record.state not in TERMINAL]:
            offset = clock_offset(self._target)
            self._importer.release_jobs([_deadlines(job, offset) for job in unfinished])


def _on_hold(job: JobSnapshot) -> JobSnapshot:
    """The job without the deadlines at which it would run, expire or be reclaimed."""
    record = job.record
    if record.state in TERMINAL:
        return job
    is_queued = record.state in (JobState.QUEUED, JobState.RETRYING)
    record = replace(
        record,
        visible_at=ON_HOLD if is_queued else record.visible_at,
        lease_until=ON_HOLD if record.state is JobState.RUNNING else None,
        expires_at=None,
        parked_reason=None,
        parked_at=None,
    )
    return replace(job, record=record, park_until=None)


def _deadlines(job: JobSnapshot, offset: float) -> Deadlines:
    """An importer takes its server's instants, which are ``offset`` seconds ahead of ours."""
    record = job.record
    return Deadlines(
        id=record.id,
        visible_at=record.visible_at + offset,
        lease_until=record.lease_until and record.lease_until + offset,
        expires_at=record.expires_at and record.expires_at + offset,
        parked_reason=record.parked_reason,
        parked_at=record.parked_at,
        park_until=job.park_until and job.park_until + offset,
    )


def _unsupported(store: Transport, role: str, method: str) -> ConfigError:
    if isinstance(store, StoreWrapper) or hasattr(type(store), "__getattr__"):
        return ConfigError(
            f"the store wrapper {type(store).__name__} cannot be the {role}: it defines no "
            f"{method}(), so the move would bypass it. If it stores jobs unchanged, give the URL "
            "of the store inside it. Otherwise let workers finish the jobs where they are"
        )
    return ConfigError(f"this kind of store cannot be the {role}: {DIRECTIONS}")

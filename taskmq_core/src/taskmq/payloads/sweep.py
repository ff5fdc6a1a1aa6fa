"""Delete payloads that no job refers to.

A payload is kept while its job is stored, in any state. A result can outlive its job, so it is also
kept while its workflow has any job, while a job that may still run depends on it, and while it is
the result of another job (by delegation). The arguments of a debounced call are kept while the job
that absorbed the call has them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice

import msgspec

from taskmq.codec import ENCRYPTED
from taskmq.codec.payload_references import OFFLOADED, load_reference
from taskmq.errors import ConfigError, MessageError
from taskmq.jobs.envelope import load, try_load
from taskmq.records import JobFilter, JobRecord
from taskmq.states import JobState
from taskmq.transport import Transport

from .names import DEBOUNCED, Kind, job_of, kind_of, workflow_of
from .offload import reference_of
from .store import PayloadStore, StoredPayload

__all__ = ["SweepReport", "sweep"]

PAGE = 500
NEVER_RUNS_AGAIN = frozenset({JobState.SUCCEEDED, JobState.EXPIRED, JobState.REVOKED})
"""Jobs in other states may still run; dead letters and skipped jobs can be replayed."""
MIN_AGE = 60.0


class SweepReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of one sweep. ``size`` is the number of bytes deleted."""

    looked_at: int = 0
    young: int = 0
    kept: int = 0
    deleted: int = 0
    size: int = 0
    complete: bool = True
    """False if the sweep stopped at its limit."""


def sweep(
    transport: Transport,
    store: PayloadStore,
    *,
    now: float,
    older_than: float = 3600.0,
    limit: int = 10_000,
    dry_run: bool = False,
) -> SweepReport:
    """Delete up to ``limit`` payloads that no job refers to.

    If any is a result or of a debounced call, this reads all jobs once, in pages.

    ``older_than`` (seconds) protects
    payloads that are stored but not yet submitted, so it must exceed the longest submit, including
    waits for a full queue. The payload store must not be shared with another job store. Concurrent
    sweeps are safe. Raises `ConfigError` and `taskmq.errors.TransportError`.
    """
    if older_than < MIN_AGE:
        raise ConfigError(f"older_than must be at least {MIN_AGE:g} seconds, got {older_than!r}")
    young = kept = looked_at = 0
    garbage: list[StoredPayload] = []
    left = iter(store.stored())
    while len(garbage) < limit and (page := list(islice(left, PAGE))):
        looked_at += len(page)
        old = [each for each in page if each.at is not None and each.at <= now - older_than]
        young += len(page) - len(old)
        gone = _without_job(transport, old)
        kept += len(old) - len(gone)
        garbage += gone
    cut = len(garbage) > limit
    garbage = garbage[:limit]
    used = _still_used(transport, [each for each in garbage if _may_be_shared(each)])
    kept += len(used)
    garbage = [each for each in garbage if each.name not in used]
    if garbage and not dry_run:
        store.delete([each.name for each in garbage])
    return SweepReport(
        looked_at=looked_at,
        young=young,
        kept=kept,
        deleted=len(garbage),
        size=sum(each.size for each in garbage),
        complete=not cut and next(left, None) is None,
    )


def _may_be_shared(payload: StoredPayload) -> bool:
    return kind_of(payload.name) is Kind.RESULT or workflow_of(payload.name) == DEBOUNCED


def _without_job(transport: Transport, payloads: Sequence[StoredPayload]) -> list[StoredPayload]:
    ids = list({job_of(each.name) for each in payloads})
    records = transport.get(ids) if ids else []
    known = {job_id for job_id, record in zip(ids, records, strict=True) if record is not None}
    return [each for each in payloads if job_of(each.name) not in known]


def _still_used(transport: Transport, results: Sequence[StoredPayload]) -> set[str]:
    """The payloads of deleted jobs that other jobs may still need. No new job can come to depend on
    a deleted one, so this check cannot race."""
    if not results:
        return set()
    alive = {
        workflow: bool(transport.find(JobFilter(workflow=workflow, limit=1)))
        for workflow in {workflow_of(each.name) for each in results}
        if workflow is not None
    }
    used = {each.name for each in results if alive.get(workflow_of(each.name) or "")}
    jobs: set[str] = set()
    names: set[str] = set()
    after: str | None = None
    while page := transport.find(JobFilter(after=after, limit=PAGE)):
        for record in page:
            if _is_encrypted(record):  # it may refer to any of them
                return {each.name for each in results}
            jobs.update(_dependencies(record))
            names.update(_own_result(record))
            names.update(_own_arguments(record))
        after = page[-1].id
    if after is not None and transport.get([after])[0] is None:
        # Paging stops at a job that was deleted meanwhile, so the scan may be incomplete.
        return {each.name for each in results}
    return used | {each.name for each in results if each.name in names or job_of(each.name) in jobs}


def _is_encrypted(record: JobRecord) -> bool:
    parts = (record.result, try_load(record.envelope))
    return any(each is not None and each.codec == ENCRYPTED for each in parts)


def _dependencies(record: JobRecord) -> Iterator[str]:
    """The ids of the jobs whose results this job may still need."""
    if record.state in NEVER_RUNS_AGAIN:
        return
    if record.delegated_to is not None:
        yield record.delegated_to
    try:
        yield from (dependency.job for dependency in load(record.envelope).after)
    except MessageError:
        return  # an unreadable job can never run


def _own_arguments(record: JobRecord) -> Iterator[str]:
    with suppress(MessageError):
        if record.envelope and (envelope := load(record.envelope)).codec == OFFLOADED:
            yield reference_of(envelope).name


def _own_result(record: JobRecord) -> Iterator[str]:
    if record.result is not None and record.result.codec == OFFLOADED:
        try:
            yield load_reference(record.result.data).name
        except (msgspec.DecodeError, UnicodeDecodeError):
            return

"""Dependencies on jobs that were submitted earlier: the option ``after``."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from taskmq.envelope import Sealed
from taskmq.errors import UnknownDependency
from taskmq.transport import Transport

from . import aliases

__all__ = ["check_known", "names_earlier_jobs", "outside_ids", "with_stored_ids"]


def outside_ids(batch: Sequence[Sealed]) -> list[str]:
    """The ids that the jobs of a batch wait for, apart from those of the batch."""
    own = {job.envelope.id for job in batch}
    return sorted({each.job for job in batch for each in job.envelope.after} - own)


def with_stored_ids(batch: Sequence[Sealed], stored_as: Mapping[str, str]) -> list[Sealed]:
    """Make the jobs wait for the job that a call was matched with, in place of that call's id."""
    changed = list(batch)
    for index, job in enumerate(batch):
        if any(each.job in stored_as for each in job.envelope.after):
            after = (
                replace(one, job=stored_as.get(one.job, one.job)) for one in job.envelope.after
            )
            envelope = replace(job.envelope, after=tuple(after))
            changed[index] = Sealed(envelope, msgspec.json.encode(envelope), job.capacity)
    return changed


def names_earlier_jobs(batch: Sequence[Sealed]) -> bool:
    """Whether a job may have the option. A pattern has no other dependencies."""
    return any((job.pattern or job.envelope).after for job in batch)


def check_known(
    batch: Sequence[Sealed], pending: Callable[[Sequence[str]], Iterable[str]], store: Transport
) -> None:
    """For a batch that is stored later: raise `UnknownDependency` now. ``pending`` selects the ids
    that are on their way to the store, and so is asked first."""
    ids = outside_ids(batch)
    if not (ids := sorted(set(ids).difference(pending(ids)))):
        return
    ids = [job_id for job_id, job in zip(ids, store.get(ids), strict=True) if job is None]
    if unknown := set(ids) - aliases.jobs_of(store, ids).keys():
        raise UnknownDependency(
            f"after= names job {min(unknown)}, which is unknown or was deleted; nothing was stored"
        )

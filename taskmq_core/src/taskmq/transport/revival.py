"""The optional part of a store that lets a retry bring back the jobs that a failure has ended."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol, runtime_checkable

from taskmq.errors import ConfigError
from taskmq.jobs.envelope import Sealed
from taskmq.states import JobState

__all__ = ["REVIVABLE", "Reviving", "revive", "unmet"]

REVIVABLE = (JobState.FAILED, JobState.EXPIRED, JobState.REVOKED, JobState.SKIPPED)


@runtime_checkable
class Reviving(Protocol):
    """A store that can make jobs that did not succeed wait again."""

    def unmet(self, job_ids: Sequence[str]) -> list[list[str]] | None:
        """For each job, the dependencies whose success has not reached it, in any order. They
        include spawned and deleted jobs. The list is empty for a succeeded or unknown job.
        A wrapper returns ``None`` if its store cannot tell."""

    def revive(self, job_ids: Sequence[str], envelopes: Mapping[str, Sealed]) -> list[bool]:
        """Make `REVIVABLE` jobs wait for their `unmet` dependencies. Return false for other jobs.

        A job waits even if such a dependency is lost: the caller revives or replays that next. An
        unmet dependency that has succeeded is met now, with its stored result. A job with nothing
        to wait for goes on as if its last dependency had just succeeded. Its revocation is cleared
        and, unless it has delegated, its counters and failure are reset as by a replay. It keeps
        its place. ``envelopes``, the effect on dependents and a dead letter's history are those of
        a replay.
        """


def unmet(transport: object, job_ids: Sequence[str]) -> list[list[str]] | None:
    """`Reviving.unmet`; ``None`` if the transport lacks it."""
    return transport.unmet(job_ids) if isinstance(transport, Reviving) else None


def revive(
    transport: object, job_ids: Sequence[str], envelopes: Mapping[str, Sealed]
) -> list[bool]:
    """`Reviving.revive`. Raises `ConfigError` if the transport lacks it."""
    if not isinstance(transport, Reviving):
        raise ConfigError(f"{type(transport).__name__} cannot run expired or revoked jobs again")
    return transport.revive(job_ids, envelopes)

"""Revoke jobs, and record who paused or revoked something."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import compress

import msgspec

from taskmq.base.slices import pages_of
from taskmq.base.text import storable
from taskmq.errors import ConfigError, TransportUnavailable
from taskmq.records import JobFilter, JobRecord, PausedWorkflow
from taskmq.states import TERMINAL, JobState
from taskmq.transport import MAX_TEXT, Transport

from .operator_ports import OperatorPorts

__all__ = [
    "author",
    "note",
    "paused_workflows",
    "revoke_handles",
    "revoke_ids",
    "revoke_in_pages",
    "revoke_where",
    "running_jobs",
    "whoami",
]

BATCH = 500
MAX_RUNNING = 1_000_000
OPEN = tuple(state for state in JobState if state not in TERMINAL | {JobState.UNKNOWN})
SELECTION = ("task", "queue", "key", "workflow")


def whoami() -> str:
    """``user@host``, with the numeric uid if the user has no name."""
    import getpass  # imported lazily: it loads termios

    try:
        user = getpass.getuser()
    except (ImportError, KeyError, OSError):  # in a container, say
        user = str(os.getuid()) if hasattr(os, "getuid") else "unknown"
    return f"{user}@{socket.gethostname()}"


def author(by: str | None) -> str:
    """Who is recorded for an action: ``by``, or else `whoami`."""
    return whoami() if by is None else note("by", by)


def note(name: str, value: object) -> str:
    """A caller's text as it is stored. Raises `ConfigError` for anything but a str."""
    if not isinstance(value, str):
        raise ConfigError(f"{name} must be a str, got {value!r}")
    return storable(value, MAX_TEXT)


def paused_workflows(store: Transport) -> list[PausedWorkflow]:
    """Every paused workflow, by id; none where a store cannot pause any."""
    return store.paused_workflows() if store.capabilities.workflow_pauses else []


def running_jobs(store: Transport, wanted: JobFilter) -> list[JobRecord]:
    """All running jobs that match a filter."""
    running = msgspec.structs.replace(wanted, states=(JobState.RUNNING,), limit=MAX_RUNNING)
    return store.find(running)


def revoke_ids(
    store: Transport,
    job_ids: Sequence[str],
    *,
    terminate: bool = False,
    by: str = "",
    ports: OperatorPorts | None = None,
) -> list[bool]:
    """`JobStore.revoke`, which also revokes awaited children and releases dedup keys. With a
    Celery app's ``ports``, it writes the jobs' results and fails their chords."""
    answers = store.revoke(job_ids, terminate=terminate, by=by)
    revoked = [job_id for job_id, done in zip(job_ids, answers, strict=True) if done]
    if revoked and ports is not None:
        ports.report_revoked(revoked, terminate=terminate)
    if revoked and store.capabilities.steps:
        from .revoked_jobs import release_revoked  # most processes never revoke

        # A built-in job would do it a moment later, when a child may have started.
        with suppress(TransportUnavailable):
            release_revoked(store, revoked, terminate=terminate)
    return answers


def revoke_in_pages(
    store: Transport,
    job_ids: Sequence[str],
    *,
    terminate: bool = False,
    by: str = "",
    ports: OperatorPorts | None = None,
) -> list[str]:
    """`revoke_ids` for any number of jobs. Returns the ids that were revoked."""
    revoke = partial(revoke_ids, store, terminate=terminate, by=by, ports=ports)
    return [each for page in pages_of(job_ids, BATCH) for each in compress(page, revoke(page))]


def revoke_handles(
    store: Transport,
    ids: Sequence[str],
    *,
    terminate: bool = False,
    by: str = "",
    ports: OperatorPorts | None = None,
) -> list[bool]:
    """`revoke_ids` for the ids of handles. The id of a chain, a group, a workflow or a job that was
    replaced stands for all their jobs."""
    from .revoked_jobs import jobs_behind  # most processes never revoke

    # These go first, or the last step of a chain would be skipped with an earlier one.
    revoked = revoke_ids(store, ids, terminate=terminate, by=by, ports=ports)
    answers = dict.fromkeys(ids, False) | dict.fromkeys(compress(ids, revoked), True)
    for handle_id, others in jobs_behind(store, ids):
        if revoke_in_pages(store, others, terminate=terminate, by=by, ports=ports):
            answers[handle_id] = True
    return [answers[each] for each in ids]


def revoke_where(
    store: Transport,
    wanted: JobFilter,
    *,
    terminate: bool = False,
    by: str = "",
    ports: OperatorPorts | None = None,
) -> int:
    """Revoke every unfinished job that matches, in batches. Return the count (see
    `JobStore.revoke`).

    ``wanted`` must set at least one of ``task``, ``queue``, ``key`` and ``workflow``, or
    `ConfigError` is raised; a job must match all that are set. Each batch is atomic, but the whole
    call is not: jobs submitted meanwhile may or may not be revoked.
    """
    if all(getattr(wanted, name) is None for name in SELECTION):
        raise ConfigError(f"no jobs selected: pass at least one of {', '.join(SELECTION)}")
    wanted = msgspec.structs.replace(wanted, with_envelopes=False)
    count, revoke = 0, partial(revoke_ids, store, terminate=terminate, by=by, ports=ports)
    if terminate:  # include jobs that were already revoked without terminate
        ids = [job.id for job in running_jobs(store, wanted)]
        count += sum(revoke(ids))
    page = msgspec.structs.replace(wanted, states=OPEN, stopping=False, limit=BATCH, after=None)
    while revoked := _revoke_pages(store, page, revoke):
        count += revoked
    return count


def _revoke_pages(
    store: Transport, page: JobFilter, revoke: Callable[[list[str]], list[bool]]
) -> int:
    """One pass through the store. It can end early if a page's last job is deleted, so the caller
    repeats it."""
    count = 0
    while found := store.find(page):
        ids = [job.id for job in found]
        count += sum(revoke(ids))
        page = msgspec.structs.replace(page, after=ids[-1])
    return count

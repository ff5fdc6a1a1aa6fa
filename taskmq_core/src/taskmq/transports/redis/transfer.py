"""Copy jobs to the store on another Redis server, with their state, steps and dependencies."""

from __future__ import annotations

import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from taskmq.errors import MessageError
from taskmq.jobs.envelope import load
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport import MAX_BATCH_BYTES
from taskmq.transports._unique import entry_name

from .lists.inbound import InboundStore, wrapped_message
from .wire import Arguments, raw_bytes

__all__ = ["copy_jobs", "is_same_store", "remove_jobs"]

PAGE = 500
PROBE_TTL = 60.0


def copy_jobs(
    source: InboundStore, target: InboundStore, jobs: Sequence[JobRecord], queues: Mapping[str, str]
) -> None:
    """Copy jobs that no worker of the source runs. ``queues`` renames queues.

    It is safe to repeat, since the target keeps a job that it has, and changes only its queue.
    Raises `TransportError`.
    """
    ordered, start = sorted(jobs, key=_import_order), 0
    while page := ordered[start : start + PAGE]:
        wanted = [(job.id, _key_names(job)) for job in page]
        dumps = source.run("export_jobs", {"jobs": wanted, "max_bytes": MAX_BATCH_BYTES})
        pairs = zip(page, dumps, strict=False)
        entries = [_entry(job, dump, queues) for job, dump in pairs if dump]
        target.run("import_jobs", {"jobs": entries})
        start += len(dumps)


def remove_jobs(source: InboundStore, jobs: Sequence[JobRecord]) -> None:
    """Delete jobs that were copied. Raises `TransportError`."""
    ids = [job.id for job in sorted(jobs, key=_import_order, reverse=True)]
    for start in range(0, len(ids), PAGE):
        source.run("remove_jobs", {"ids": ids[start : start + PAGE]})


def is_same_store(one: InboundStore, other: InboundStore) -> bool:
    """Whether one sees the other's writes, whatever their URLs say. Raises `TransportError`."""
    probe = secrets.token_hex(16)
    one.claim(probe, "one", PROBE_TTL)
    return not other.claim(probe, "other", PROBE_TTL)


def _import_order(job: JobRecord) -> int:
    """A worker of the target may start a job at once, so all that it can affect comes before it."""
    if job.state in TERMINAL or job.state is JobState.WAITING:
        return 0
    return 1 if job.has_suspended else 2


def _key_names(job: JobRecord) -> list[str]:
    try:
        envelope = load(job.envelope)
    except MessageError:  # it has succeeded, or a worker will dead-letter it
        return []
    names = [] if envelope.key is None else [envelope.key]
    return names if envelope.unique is None else [*names, entry_name(job.task, envelope.unique)]


def _entry(job: JobRecord, dump: bytes, queues: Mapping[str, str]) -> Arguments:
    queue = queues.get(job.queue, job.queue)
    entry: Arguments = {"dump": raw_bytes(dump), "queue": queue}
    if queue != job.queue and wrapped_message(job.envelope) is None:
        with suppress(MessageError):
            envelope = replace(load(job.envelope), queue=queue)
            entry["envelope"] = raw_bytes(msgspec.json.encode(envelope))
    return entry

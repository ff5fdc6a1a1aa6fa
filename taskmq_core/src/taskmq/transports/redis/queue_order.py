"""Reschedule a job, and find its position in its queue."""

from __future__ import annotations

from dataclasses import dataclass

from taskmq.errors import ConfigError
from taskmq.jobs.deliveries import ON_HOLD
from taskmq.transport import MAX_POSITION
from taskmq.transport.rescheduling import with_eta
from taskmq.transports._aging import aged_position

from .server import Server
from .wire import Arguments, Stored, decode_stored, raw_bytes

__all__ = ["PROMOTED_AT_ONCE", "celery_message_error", "position", "reschedule"]

ID_START = 14
"""Where the id begins in a member of a ready set; see indexes.lua."""
PROMOTED_AT_ONCE = 1000
"""The due jobs that one request makes ready, so that it does not block the server for long."""


def reschedule(server: Server, job_id: str, eta: float, now: float | None) -> bool:
    """See `taskmq.transport.Rescheduling`."""
    old = server.ask("HGET", "envelopes", job_id) or b""
    envelopes: Arguments = {"old": raw_bytes(old), "new": raw_bytes(with_eta(old, eta))}
    arguments: Arguments = {"now": now, "id": job_id, "eta": eta, "on_hold": ON_HOLD}
    answer = server.run("reschedule", {**arguments, **envelopes})
    if answer < 0:
        raise celery_message_error(job_id)
    return bool(answer)


def celery_message_error(job_id: str) -> ConfigError:
    """A message carries its own ETA, and may go back to its list for a Celery worker to take."""
    return ConfigError(
        f"job {job_id} is queued as a Celery message, which cannot be rescheduled: revoke it and "
        "send it again"
    )


def position(server: Server, job_id: str, now: float | None, aging: float | None) -> int | None:
    """See `taskmq.transport.QueuePositions`."""
    arguments: Arguments = {"now": now, "id": job_id, "limit": PROMOTED_AT_ONCE}
    for _ in range(0, MAX_POSITION, PROMOTED_AT_ONCE):
        ahead, promoted, *queue = server.run("position", {**arguments, "lines": bool(aging)})
        if promoted < PROMOTED_AT_ONCE:
            break
    if ahead is None or aging is None:
        return None if ahead is None else min(int(ahead), MAX_POSITION)
    name, server_now, sizes = queue
    lines, start = dict[int, _Line](), 0
    for priority, size in sizes:
        lines[priority] = _Line(server, f"ready:{name.decode()}", start, size)
        start += size
    own = min(priority for priority, line in lines.items() if line.start <= ahead)
    return aged_position(lines, own, ahead - lines[own].start, float(server_now), aging)


@dataclass(frozen=True)
class _Line:
    """The jobs of one priority in a ready set. See `taskmq.transports._aging.Line`."""

    server: Server
    key: str
    start: int
    size: int

    def __len__(self) -> int:
        return self.size

    def __getitem__(self, jobs: slice, /) -> list[float]:
        first, stop, _ = jobs.indices(self.size)
        ranks = str(self.start + first), str(self.start + stop - 1)
        members = self.server.ask("ZRANGE", self.key, *ranks) if first < stop else []
        ids = [member[ID_START:] for member in members]
        records = self.server.ask("HMGET", "jobs", *ids) if ids else []
        return [_waiting_since(decode_stored(record)) for record in records if record]


def _waiting_since(job: Stored) -> float:
    if job.gate is None or not job.gate.startswith("rate:"):
        return job.visible_at
    return job.enqueued_at if job.started_at is None else job.started_at

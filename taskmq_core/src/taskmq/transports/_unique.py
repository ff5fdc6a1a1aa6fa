"""Merge calls that have the same unique key. See `taskmq.transport`, under "Unique keys".

A unique key is an entry in the table of idempotency keys. It names the last job that was stored
with the key, and that job's state decides whether the key is taken, so reserving and settling do
not touch it. The entry's expiry only tells maintenance when to check the job again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

import msgspec

from taskmq.errors import UnsupportedJob
from taskmq.jobs.deliveries import ON_HOLD
from taskmq.jobs.envelope import VERSION, Envelope, Sealed
from taskmq.jobs.limits import KEY_PREFIX, Limit, Unique, entry_name, ordered_limit
from taskmq.states import TERMINAL, JobState

__all__ = [
    "CHECK_INTERVAL",
    "ID_PREFIX",
    "KEY_PREFIX",
    "Holder",
    "Replacement",
    "UniquePlan",
    "Window",
    "after_id",
    "deadline_text",
    "entry_name",
]

CHECK_INTERVAL = 600.0
"""Seconds after which maintenance deletes an entry, or renews it if its job is unfinished."""
ID_PREFIX = f'{{"v":{VERSION},"id":'
"""The bytes of a sealed envelope before its id."""

_encode = msgspec.json.Encoder().encode


class Holder(NamedTuple):
    """The job that a unique key names. ``deadline`` is in the form of `deadline_text`."""

    job_id: str
    deadline: bytes
    state: JobState = JobState.QUEUED
    deliveries: int = 0
    expires_at: float | None = None
    cancel_requested: bool = False

    @property
    def is_waiting(self) -> bool:
        """Whether the job waits for its first start."""
        return self.state is JobState.QUEUED and self.deliveries == 0

    def absorbs(self, unique: Unique, now: float) -> bool:
        """Whether a call with this key is merged into the job."""
        if self.job_id in unique.excluded:
            return False
        if self.is_waiting:
            return self.expires_at is None or now < self.expires_at
        is_live = self.state not in TERMINAL and not self.cancel_requested
        return unique.until == "finished" and is_live


class Replacement(NamedTuple):
    """A debounced job's new envelope, which has the job's id, and its new visibility."""

    sealed: Sealed
    visible_at: float


class Window(NamedTuple):
    """The time in which a job may start. ``expires_at`` is ``None`` if it has no end."""

    due_at: float
    expires_at: float | None

    def union(self, other: Window) -> Window:
        """The window that starts with the earlier one and ends with the later one."""
        due_at = min(self.due_at, other.due_at)
        if self.expires_at is None or other.expires_at is None:
            return Window(due_at, None)
        return Window(due_at, max(self.expires_at, other.expires_at))

    def advances(self, visible_at: float, gate: str | None) -> bool:
        """Whether a waiting job becomes due earlier: not if a limit or a move delays it."""
        return gate is None and self.due_at < visible_at < ON_HOLD


class UniquePlan:
    """The effect of a batch on unique keys. The store applies it after it has stored the new
    jobs. ``last_in_order`` gives the id of the stored job that an ordered key runs last."""

    def __init__(
        self,
        holder_of: Callable[[str], Holder | None],
        last_in_order: Callable[[Limit], str | None],
        now: float,
    ) -> None:
        self.entries: dict[str, Holder] = {}
        """The entries to write, by name."""
        self.windows: dict[str, Window] = {}
        """By the id of a waiting job: the union of the calls that are merged into it."""
        self._holder_of, self._last_in_order, self._now = holder_of, last_in_order, now
        self._last_jobs: dict[str, str] = {}  # by order gate, as of this batch
        self._last_calls: dict[str, tuple[Envelope, bytes, bytes]] = {}

    def resolve(self, sealed: Sealed) -> str:
        """The id of the job that runs this call: its own, unless it is merged into another."""
        envelope = sealed.envelope
        limit = ordered_limit(envelope.limits) if envelope.limits else None
        unique = envelope.unique
        job_id = envelope.id if unique is None else self._merge(sealed, unique, limit)
        if limit is not None:
            self._last_jobs[limit.order_gate] = job_id
        return job_id

    def _is_last(self, job_id: str, limit: Limit | None) -> bool:
        """Whether a call can join this job without overtaking another of its ordered key."""
        if limit is None:
            return True
        return job_id == (self._last_jobs.get(limit.order_gate) or self._last_in_order(limit))

    def _merge(self, sealed: Sealed, unique: Unique, limit: Limit | None) -> str:
        envelope = sealed.envelope
        rest = sealed.data[after_id(sealed) :] if unique.debounce else None
        name = entry_name(envelope.task, unique)
        holder = self.entries.get(name) or self._holder_of(name)
        if not (
            holder and holder.absorbs(unique, self._now) and self._is_last(holder.job_id, limit)
        ):
            holder = Holder(envelope.id, deadline_text(unique))
        elif rest is not None:
            self._last_calls[holder.job_id] = envelope, rest, holder.deadline
        elif holder.is_waiting:
            window = Window(max(self._now, envelope.eta or 0.0), envelope.expires_at)
            self.windows[holder.job_id] = window.union(self.windows.get(holder.job_id, window))
        self.entries[name] = holder
        return holder.job_id

    def replacements(self) -> Iterator[Replacement]:
        """The changes of debounced jobs."""
        for job_id, (call, rest, deadline) in self._last_calls.items():
            eta = call.eta or self._now
            envelope = msgspec.structs.replace(call, id=job_id)
            data = ID_PREFIX.encode() + _encode(job_id) + rest
            visible_at = min(eta, float(deadline)) if deadline else eta
            yield Replacement(Sealed(envelope, data), max(self._now, visible_at))


def deadline_text(unique: Unique) -> bytes:
    """`Unique.deadline` as an entry stores it, in place of a fingerprint; empty if it has none."""
    return b"" if unique.deadline is None else repr(unique.deadline).encode()


def after_id(sealed: Sealed) -> int:
    """The offset of the first byte after the id in a sealed envelope.

    Raises `UnsupportedJob` if a wrapper around the store has re-encoded the envelope.
    """
    head = ID_PREFIX.encode() + _encode(sealed.envelope.id)
    if not sealed.data.startswith(head):
        raise UnsupportedJob(
            f"a job of {sealed.envelope.task!r} is debounced, which needs a transport that stores "
            "envelopes unchanged; nothing was stored"
        )
    return len(head)

"""What a transport provides to submit and await jobs on the caller's event loop. See ADR 57."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol, TypeVar

from taskmq.base.introspection.overrides import are_loop_safe
from taskmq.jobs.envelope import Sealed
from taskmq.records import JobRecord

from . import Enqueued

__all__ = ["HasLoopIO", "JobWatcher", "LoopIO", "OnChange", "Sender"]

Q_contra = TypeVar("Q_contra", contravariant=True)
A_co = TypeVar("A_co", covariant=True)

OnChange = Callable[[JobRecord | None], None]
"""Takes the finished job if the notification has it; otherwise the caller reads the store."""


class Sender(Protocol[Q_contra, A_co]):
    """Sends independent requests in one round trip, and has at most one round trip under way."""

    timeout: float
    """Seconds that the store may take to answer."""

    def accepts(self, request: Q_contra) -> bool:
        """Whether the request can be sent now. It does no I/O."""

    async def send(self, requests: Sequence[Q_contra]) -> Sequence[A_co | Exception | None]:
        """The answers or errors, with ``None`` where the blocking call has to repeat the request.

        Raises `TransportUnavailable` where the blocking call would have.
        """

    def time_out(self) -> None:
        """Make the running `send` raise its error for a silent server."""

    async def close(self) -> None: ...


class JobWatcher(Protocol):
    """Notifies the loop of finished jobs. It may miss one, so a caller limits its wait."""

    async def watch(
        self, job_id: str, on_change: OnChange, on_failure: Callable[[], None]
    ) -> Callable[[], None] | None:
        """Call ``on_change`` on the loop: once it is listening, and when the job may have ended.
        Call ``on_failure`` when no more notifications can come.

        Returns the function that stops this, or ``None`` if the job cannot be watched now.
        """

    async def close(self) -> None: ...


@dataclass(frozen=True, slots=True)
class LoopIO:
    """One event loop's access to a store."""

    writer: Sender[Sealed, Enqueued]
    """Stores jobs whose ids are new."""
    reader: Sender[str, JobRecord]
    watcher: JobWatcher


class HasLoopIO:
    """A transport whose ``enqueue`` does not depend on its caller's thread or context. An event
    loop may merge its calls, and bypass ``enqueue`` and ``get`` through `loop_io`."""

    def keys_can_block(self) -> bool:
        """Whether a job with a key may have to wait for an application's transaction, which would
        delay the others of its batch."""
        return False

    def enqueue(self, sealed: Sequence[Sealed]) -> list[Enqueued]:
        raise NotImplementedError

    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        raise NotImplementedError

    def is_unchanged(self) -> bool:
        """Whether the program has replaced none of these methods, so they may be skipped."""
        return are_loop_safe(self.enqueue, self.get)

    def loop_io(self, publish_timeout: float) -> LoopIO | None:
        """New access for the running loop, if the store has any. It connects later."""
        return None

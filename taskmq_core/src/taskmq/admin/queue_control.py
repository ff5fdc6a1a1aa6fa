"""The methods of an app that pause queues and revoke jobs."""

from __future__ import annotations

from taskmq.errors import ConfigError
from taskmq.records import JobFilter, JobRecord, PausedQueue
from taskmq.transport import Transport

from .control import author, note, revoke_where, whoami

__all__ = ["QueueOperations"]


class QueueOperations:
    """Base class of `taskmq.App`: the operations that need only its store."""

    @property
    def transport(self) -> Transport:
        """The store to operate on."""
        raise NotImplementedError

    def pause(self, queue: str, *, reason: str = "") -> bool:
        """Let no worker take jobs from a queue, until `resume`; false if it is paused already.

        It is stored, with ``user@host`` and the time: workers that start later wait as well.
        What runs goes on, and so does what workers hold already; jobs can be submitted.

        >>> app.pause("email", reason="the provider is down")
        True
        """
        if not queue:
            raise ConfigError("the queue name is empty: pass the name of the queue to pause")
        return self.transport.pause(queue, by=whoami(), reason=note("reason", reason))

    def resume(self, queue: str) -> bool:
        """End a pause; waiting workers take jobs at once. False if the queue is not paused."""
        return self.transport.resume(queue)

    def paused(self) -> list[PausedQueue]:
        """Every paused queue, by name: who, since when, why."""
        return self.transport.paused()

    def revoke(
        self,
        *,
        task: str | None = None,
        queue: str | None = None,
        key: str | None = None,
        workflow: str | None = None,
        terminate: bool = False,
        by: str | None = None,
    ) -> int:
        """Take out every unfinished job that matches all of these; how many there were.

        What has not started never will (jobs that depend on it are skipped, and not counted);
        what runs is asked to stop, or with ``terminate`` ended by force where the pool can do so.
        In batches: each is atomic, the whole is not. Raises `ConfigError` if nothing is given.
        ``by`` says to people who wanted it; ``user@host`` unless given. For single jobs:
        `Result.revoke`.

        >>> app.revoke(task="shop.send", queue="email")
        1204
        """
        wanted = JobFilter(task=task, queue=queue, key=key, workflow=workflow)
        return revoke_where(self.transport, wanted, terminate=terminate, by=author(by))

    def revoked(
        self,
        *,
        task: str | None = None,
        queue: str | None = None,
        key: str | None = None,
        workflow: str | None = None,
        limit: int = 100,
    ) -> list[JobRecord]:
        """Jobs that somebody revoked and that match all of these, oldest first: ``revoked_by``
        says who, ``revoked_at`` when, ``state`` whether they have ended. They are known for as
        long as any finished job (``result_ttl``)."""
        wanted = JobFilter(
            task=task, queue=queue, key=key, workflow=workflow, revoked=True, limit=limit
        )
        return self.transport.find(wanted)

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

    @property
    def job_store(self) -> Transport:
        """The store, including jobs that are still in the outbox."""
        return self.transport

    def pause(self, queue: str, *, reason: str = "") -> bool:
        """Stop workers from reserving jobs from a queue. Return false if it is already paused.

        The pause is stored with ``user@host`` and the time, so it also applies to workers that
        start later. Running and prefetched jobs continue, and jobs can still be submitted.

        >>> app.pause("email", reason="the provider is down")
        True
        """
        if not queue:
            raise ConfigError("the queue name is empty: pass the name of the queue to pause")
        return self.transport.pause(queue, by=whoami(), reason=note("reason", reason))

    def resume(self, queue: str) -> bool:
        """Resume a queue and wake idle workers. Return false if it was not paused."""
        return self.transport.resume(queue)

    def paused(self) -> list[PausedQueue]:
        """List the paused queues by name, with who paused each, when and why."""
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
        """Revoke every unfinished job that matches all given filters. Return the count.

        Jobs that have not started never will; their dependents are skipped and not counted. Running
        jobs are asked to stop, or with ``terminate`` killed if the pool can do so. Each batch is
        atomic, but the whole call is not. ``by`` records who asked (default ``user@host``). Raises
        `ConfigError` without a filter. For one job, use `Result.revoke`.

        >>> app.revoke(task="shop.send", queue="email")
        1204
        """
        wanted = JobFilter(task=task, queue=queue, key=key, workflow=workflow)
        return revoke_where(self.job_store, wanted, terminate=terminate, by=author(by))

    def revoked(
        self,
        *,
        task: str | None = None,
        queue: str | None = None,
        key: str | None = None,
        workflow: str | None = None,
        limit: int = 100,
    ) -> list[JobRecord]:
        """List revoked jobs that match all given filters, oldest first.

        See their ``revoked_by``, ``revoked_at`` and ``state``. They are kept for ``result_ttl``,
        like other finished jobs.
        """
        wanted = JobFilter(
            task=task, queue=queue, key=key, workflow=workflow, revoked=True, limit=limit
        )
        return self.transport.find(wanted)

"""The methods of an app that inspect, pause and purge queues, and revoke jobs."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial

from taskmq.admin.control import BATCH, author, note, revoke_handles, revoke_where, whoami
from taskmq.base.slices import pages_of
from taskmq.base.warn_once import warn_once
from taskmq.errors import ConfigError
from taskmq.jobs.key_scopes import scoped_key
from taskmq.records import JobFilter, JobRecord, PausedQueue, WorkerRecord
from taskmq.transport import Transport
from taskmq.transport.documents.declarations import KIND, scope_headers_of

from .runtime import Runtime

__all__ = ["QueueOperations", "live_workers"]


def live_workers(store: Transport, now: float) -> list[WorkerRecord]:
    return [each for each in store.workers() if not each.is_stale(now)]


class QueueOperations:
    """Base class of `taskmq.App`: the operations that need only its store."""

    _runtime: Runtime

    def check_connection(self) -> None:
        """Make one request to the store. Raises `TransportError` if it fails."""
        self._runtime.transport.paused()

    def workers(self) -> list[WorkerRecord]:
        """List the live workers by name. One that was killed is listed until it has missed three
        heartbeats, and for at least 30 seconds."""
        return live_workers(self._runtime.job_store, self._runtime.clock.now())

    def queue_length(self, queue: str) -> int:
        """Count the jobs of a queue that are due and have not started."""
        return sum(each.ready + each.held for each in self._runtime.job_store.stats([queue]))

    def purge(self, *queues: str) -> int:
        """Delete the due, delayed and suspended jobs of these queues, and return the count. Running
        jobs continue; the dependents of a deleted job are skipped.

        >>> app.purge(*app.queues())
        """
        if not queues:
            raise ConfigError("no queue given: to purge all, call app.purge(*app.queues())")
        return sum(self._runtime.job_store.purge(queue) for queue in queues)

    def pause(self, queue: str, *, reason: str = "") -> bool:
        """Stop workers from reserving jobs from a queue. Return false if it is already paused.

        The pause is stored with ``user@host`` and the time, so it also applies to workers that
        start later. Running and prefetched jobs continue, and jobs can still be submitted.

        >>> app.pause("email", reason="the provider is down")
        True
        """
        if not queue:
            raise ConfigError("the queue name is empty: pass the name of the queue to pause")
        return self._runtime.job_store.pause(queue, by=whoami(), reason=note("reason", reason))

    def resume(self, queue: str) -> bool:
        """Resume a queue and wake idle workers. Return false if it was not paused."""
        return self._runtime.job_store.resume(queue)

    def paused(self) -> list[PausedQueue]:
        """List the paused queues by name, with who paused each, when and why."""
        return self._runtime.job_store.paused()

    def revoke(
        self,
        *,
        task: str | None = None,
        queue: str | None = None,
        key: str | None = None,
        workflow: str | None = None,
        headers: Mapping[str, object] | None = None,
        terminate: bool = False,
        by: str | None = None,
    ) -> int:
        """Revoke every unfinished job that matches all given filters. Return the count.

        Jobs that have not started never will; their dependents are skipped and not counted. Running
        jobs are asked to stop, or with ``terminate`` killed if the pool can do so. Each batch is
        atomic, but the whole call is not. ``by`` records who asked (default ``user@host``). Raises
        `ConfigError` without a filter. To revoke by id, use `revoke_jobs`. If middleware has
        ``scope_headers``, ``key`` needs the job's values of them in ``headers``.

        >>> app.revoke(task="shop.send", queue="email")
        """
        if headers is not None:
            names = self._scope_headers()
            if key is None or not names or not set(headers) <= set(names):
                raise ConfigError("headers= needs key=, and takes only middleware's scope_headers")
            key = scoped_key(key, headers, names)
        wanted = JobFilter(task=task, queue=queue, key=key, workflow=workflow)
        store, ports = self._runtime.job_store, self._runtime.operator_ports
        count = revoke_where(store, wanted, terminate=terminate, by=author(by), ports=ports)
        if not count and key and headers is None and (names := self._scope_headers()):
            warn_once(
                "unscoped key",
                "revoke",
                "revoke(key=...) found no job. Middleware scopes keys, so a job with the header "
                f"{names[0]!r} is found only with headers={{{names[0]!r}: ...}}",
            )
        return count

    def _scope_headers(self) -> list[str]:
        """Those of this app's middleware, and those that a call by name gets from workers."""
        declared = scope_headers_of(each.data for each in self._runtime.transport.documents(KIND))
        return sorted({*self._runtime.middleware.scope_headers, *declared})

    def revoke_jobs(self, ids: object, *, terminate: bool = False, by: str | None = None) -> int:
        """Like `revoke`, for one job id or an iterable of them. An id is a string or a UUID.
        ``None``, unknown ids and finished jobs are ignored. The id of a chain, a group or a
        workflow revokes all its jobs, and counts once.

        >>> app.revoke_jobs([job_id], terminate=True)
        """
        given = ids if isinstance(ids, Iterable) and not isinstance(ids, str | bytes) else [ids]
        wanted = [each.decode() if isinstance(each, bytes) else str(each) for each in given if each]
        wanted, name = list(dict.fromkeys(wanted)), author(by)
        runtime, batches = self._runtime, pages_of(wanted, BATCH)
        revoke = partial(revoke_handles, terminate=terminate, by=name, ports=runtime.operator_ports)
        return sum(sum(revoke(runtime.job_store, ids)) for ids in batches)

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
        return self._runtime.job_store.find(wanted)

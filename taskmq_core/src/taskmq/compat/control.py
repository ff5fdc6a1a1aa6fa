"""Describe workers and their jobs in the format of Celery's ``app.control``."""

from __future__ import annotations

import datetime
import signal
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any, NoReturn, cast

from taskmq.base.worker_names import node_of
from taskmq.errors import ConfigError, MessageError
from taskmq.frontend.admin import is_indefinite
from taskmq.jobs.envelope import load
from taskmq.records import JobFilter, JobRecord, WorkerRecord
from taskmq.states import JobState
from taskmq.transport.documents import termination_signals

from .usage_warnings import warn_of_form

if TYPE_CHECKING:
    from taskmq import App

__all__ = ["CeleryControl", "CeleryInspect", "celery_ping", "request_signal"]

MAX_JOBS = 1_000_000
SIGNALS = {"TERM": 15, "KILL": 9, "USR1": int(getattr(signal, "SIGUSR1", 10))}  # not on Windows
Replies = dict[str, Any] | None
Names = str | Iterable[str] | None


def request_signal(app: App, ids: list[str], given: object) -> None:
    """Choose the signal for ``terminate``. Raises `ConfigError` for one that children ignore."""
    name = given.upper().removeprefix("SIG") if isinstance(given, str) else given
    signum = next((each[1] for each in SIGNALS.items() if (name or "TERM") in each), None)
    if signum is None:
        raise ConfigError(f"revoke(signal={given!r}): use SIGTERM, SIGKILL or SIGUSR1")
    termination_signals.write(app._runtime.job_store, ids, signum)


class CeleryControl:
    """The ``control`` of a converted app. It uses the store, so it never waits for replies."""

    def __init__(self, app: App) -> None:
        self.app = app

    def revoke(
        self,
        task_id: object,
        destination: Names = None,
        terminate: bool = False,
        signal: object = None,
        **_: object,
    ) -> None:
        """Revoke one id or several, on all workers. Raises `ConfigError` as `request_signal`."""
        warn_of_form("app.control", self.app)
        is_many = isinstance(task_id, Iterable) and not isinstance(task_id, str | bytes)
        given = list(cast("Iterable[object]", task_id)) if is_many else [task_id]
        ids = [each.decode() if isinstance(each, bytes) else str(each) for each in given if each]
        if terminate:
            request_signal(self.app, ids, signal)
        if self.app.revoke_jobs(ids, terminate=bool(terminate)) < len(ids):
            for each in ids:  # Some may be Celery messages.
                self.app.result(each).revoke(terminate=bool(terminate))

    def purge(self) -> int:
        """Delete the waiting jobs of all the app's queues, and return the count."""
        warn_of_form("app.control", self.app)
        return self.app.purge(*self.app.queues())

    discard_all = purge

    def ping(
        self, destination: Names = None, timeout: float = 1.0, **_: object
    ) -> list[dict[str, dict[str, str]]]:
        warn_of_form("app.control", self.app)
        return celery_ping(self.app, destination)

    def inspect(
        self, destination: Names = None, timeout: float = 1.0, *, limit: int | None = None
    ) -> CeleryInspect:
        warn_of_form("app.control", self.app)
        return CeleryInspect(self.app, destination)

    if not TYPE_CHECKING:  # Type checkers should still report unknown attributes.

        def __getattr__(self, name: str) -> NoReturn:
            raise AttributeError(
                f"app.control.{name} is not supported: native workers take no remote commands. "
                "Use revoke, purge, ping or inspect, or app.pause(queue) to stop a queue"
            )


def celery_ping(
    app: App, destination: str | Iterable[str] | None = None
) -> list[dict[str, dict[str, str]]]:
    """One reply for each live worker, like ``app.control.ping()``.

    >>> celery_ping(app)
    [{'celery@web-1': {'ok': 'pong'}}]
    """
    workers = CeleryInspect(app, destination)._workers()
    return [{node_of(each.id): {"ok": "pong"}} for each in workers]


class CeleryInspect:
    """Like ``app.control.inspect()``, but it reads the store and does not wait for workers.

    Each method returns a dict by worker name, or ``None`` without a live worker (`App.workers`).
    ``destination`` selects workers by name. Between a worker's heartbeats, the split into `active`
    and `reserved` is an estimate. Raises `TransportError`.
    """

    def __init__(self, app: App, destination: str | Iterable[str] | None = None) -> None:
        self._app = app
        self._names = {destination} if isinstance(destination, str) else set(destination or ())

    def ping(self) -> Replies:
        return {node_of(each.id): {"ok": "pong"} for each in self._workers()} or None

    def registered(self) -> Replies:
        return {node_of(each.id): sorted(each.tasks) for each in self._workers()} or None

    def active_queues(self) -> Replies:
        return {
            node_of(each.id): [{"name": queue, "routing_key": queue} for queue in each.queues]
            for each in self._workers()
        } or None

    def stats(self) -> Replies:
        """Each worker's ``pid``, ``uptime``, ``pool`` and ``total``. Workers do not count jobs by
        task, so ``total`` has one entry, ``"*"``."""
        now = self._app._runtime.clock.now()
        return {
            node_of(each.id): {
                "pid": each.pid,
                "uptime": round(now - each.started_at),
                "pool": {"implementation": each.pool, "max-concurrency": each.concurrency},
                "total": {"*": each.processed},
            }
            for each in self._workers()
        } or None

    def active(self) -> Replies:
        """The jobs that each worker is running."""
        return {node_of(name): jobs[0] for name, jobs in self._held().items()} or None

    def reserved(self) -> Replies:
        """The jobs that each worker has prefetched and has no free slot for."""
        return {node_of(name): jobs[1] for name, jobs in self._held().items()} or None

    def _held(self) -> dict[str, tuple[list[dict[str, Any]], list[dict[str, Any]]]]:
        """Each worker's running and prefetched jobs. The store does not tell them apart. The last
        heartbeat lists the running ones, and any free slots go to the oldest of the others."""
        workers = {each.id: each for each in self._workers()}
        held: dict[str, list[JobRecord]] = {name: [] for name in workers}
        running = JobFilter(states=(JobState.RUNNING,), limit=MAX_JOBS)
        for job in self._app._runtime.job_store.find(running) if workers else ():
            if job.worker is not None and job.worker in held:
                held[job.worker].append(job)
        found = {}
        for name, jobs in held.items():
            listed = {each["id"] for each in workers[name].meta.get("jobs", ())}
            jobs.sort(key=lambda job: (job.id not in listed, job.started_at or 0.0, job.id))
            slots = max(workers[name].concurrency, sum(job.id in listed for job in jobs))
            described = list(map(self._describe, jobs))
            found[name] = described[:slots], described[slots:]
        return found

    def scheduled(self) -> Replies:
        """The delayed jobs, each under the first worker of its queue."""
        workers, now = self._workers(), self._app._runtime.clock.now()
        found: dict[str, list[dict[str, Any]]] = {node_of(x.id): [] for x in workers}
        owners = {queue: node_of(x.id) for x in reversed(workers) for queue in x.queues}
        for stats in self._app._runtime.job_store.stats(list(owners)):
            states = (JobState.QUEUED, JobState.RETRYING)
            wanted = JobFilter(states=states, queue=stats.queue, limit=MAX_JOBS)
            for job in self._app._runtime.job_store.find(wanted) if stats.delayed else ():
                if job.visible_at > now and not (
                    job.has_suspended and is_indefinite(job.visible_at, now)
                ):
                    eta = datetime.datetime.fromtimestamp(
                        job.visible_at, datetime.timezone.utc
                    ).isoformat()
                    entry = {"eta": eta, "priority": job.priority, "request": self._describe(job)}
                    found[owners[job.queue]].append(entry)
        return found or None

    if not TYPE_CHECKING:  # Type checkers should still report unknown attributes.

        def __getattr__(self, name: str) -> NoReturn:
            known = ", ".join(each for each in vars(CeleryInspect) if not each.startswith("_"))
            raise AttributeError(f"inspect().{name} is not supported: use one of {known}")

    def _workers(self) -> list[WorkerRecord]:
        names = self._names
        return [x for x in self._app.workers() if not names or names & {x.id, node_of(x.id)}]

    def _describe(self, job: JobRecord) -> dict[str, Any]:
        try:
            args, kwargs = self._app.arguments_of(load(job.envelope))
        except MessageError:  # This process may lack the job's codec.
            args, kwargs = [], {}
        return {
            "id": job.id,
            "name": job.task,
            "type": job.task,
            "args": args,
            "kwargs": kwargs,
            "hostname": job.worker and node_of(job.worker),
            "time_start": job.started_at,
            "delivery_info": {"routing_key": job.queue, "priority": job.priority},
        }

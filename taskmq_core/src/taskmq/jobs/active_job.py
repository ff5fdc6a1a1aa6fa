"""The job that runs in this thread or coroutine, whose store calls wait out an outage."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Protocol, TypeVar, cast

from taskmq.base.active_context import running_job
from taskmq.base.threads.bounded_waits import long_wait
from taskmq.base.threads.thread_names import is_background_thread
from taskmq.base.urls import normalized
from taskmq.errors import TransportBusy, TransportUnavailable

if TYPE_CHECKING:
    from taskmq.records import Failure

    from .job_threads import JobThreads

__all__ = [
    "HasConfig",
    "RunningJob",
    "active_context",
    "call_in_job",
    "injected_values",
    "job_threads",
    "note_failure",
    "process_jobs",
    "retries_while",
    "retry_in_job",
    "thread_owners",
    "without_retries",
]

R = TypeVar("R")
BUSY_TIMEOUT = 120.0
"""Seconds for which a job's call is repeated while the store is busy."""
OUTAGE_TIMEOUT = 300.0
"""The same for an unreachable store. It is bounded because the address may be wrong."""
FIRST_PAUSE, MAX_PAUSE = 0.05, 1.0


class _FrontEnd(Protocol):
    waits_out_outages: bool


class _Config(Protocol):
    @property
    def publish_timeout(self) -> float: ...
    @property
    def transport(self) -> str: ...


class HasConfig(Protocol):
    @property
    def config(self) -> _Config: ...


class _Runtime(HasConfig, Protocol):
    @property
    def front_end(self) -> _FrontEnd: ...
    @property
    def host_loop(self) -> object: ...
    @property
    def is_eager(self) -> bool: ...


class _Log(Protocol):
    def warning(self, message: str, /, **fields: object) -> None: ...


class RunningJob(Protocol):
    """The part of a job's context that its waits for the store need. `taskmq.tasks.context` has
    this module's variables with the type of the whole context."""

    worker: str
    cancelled: bool
    is_reclaimed: bool
    has_ended: bool
    failures_read: dict[str, Failure]
    endings: list[tuple[object, str | None]]

    @property
    def _runtime(self) -> _Runtime: ...
    @property
    def id(self) -> str: ...
    @property
    def task(self) -> str: ...
    @property
    def log(self) -> _Log: ...
    def remaining(self) -> float | None: ...
    def check_cancelled(self) -> None: ...


active_context = cast("ContextVar[RunningJob | None]", running_job)
injected_values: ContextVar[Collection[object]] = ContextVar("taskmq_injected", default=())
"""The injected arguments of the running job. Steps follow the connections among them."""
job_threads: ContextVar[JobThreads | None] = ContextVar("taskmq_job_threads", default=None)
"""Those of the running job. An integration sets it if the job's calls can leave something open."""
_may_retry: ContextVar[Callable[[], bool]] = ContextVar("taskmq_may_retry", default=lambda: True)
process_jobs: dict[object, Mapping[str, RunningJob]] = {}
"""The running jobs of the worker that has this process to itself. A thread that a job starts has no
`active_context`, so its calls wait for as long as any of these jobs may."""


def call_in_job(call: Callable[[], R], runtime: HasConfig | None = None) -> R:
    """Make a store call that is safe to repeat; see `retry_in_job`."""
    try:
        with without_retries():
            return call()
    except TransportUnavailable as error:
        return retry_in_job(call, error, runtime)


def retry_in_job(
    call: Callable[[], R], error: TransportUnavailable, runtime: HasConfig | None = None
) -> R:
    """Repeat a call that has raised ``error``, if it would otherwise fail a running job.

    ``runtime`` is the caller's. If its store is not the job's, an outage is not waited out: the
    worker can go on with other jobs. Gives up at the job's deadline. Raises `JobCancelled` once the
    job is revoked.
    """
    context, may_retry = active_context.get(), _may_retry.get()
    jobs = _possible_owners() if context is None else [context]
    began, pause = time.monotonic(), FIRST_PAUSE
    while may_retry():
        waited = time.monotonic() - began
        left = max((_time_left(job, error, waited, runtime) for job in jobs), default=0.0)
        if left <= 0:
            break
        # A job that Redis has forgotten has lost its lease, and must not end as revoked.
        if context is not None and not context.is_reclaimed:
            context.check_cancelled()
        if pause == FIRST_PAUSE:
            _log_wait(context, error)
        try:
            with long_wait(), without_retries():
                time.sleep(min(pause, left))
                if may_retry():
                    return call()
        except TransportUnavailable as again:
            error = again
        pause = min(2 * pause, MAX_PAUSE)
        if context is None:
            jobs = list(set(jobs).intersection(_possible_owners()))
    raise error


def thread_owners() -> list[RunningJob]:
    """The jobs that may have started the calling thread."""
    thread = threading.current_thread()
    if not process_jobs or thread is threading.main_thread():
        return []
    if is_background_thread(thread.name):
        return []
    return [job for jobs in list(process_jobs.values()) for job in list(jobs.values())]


def _possible_owners() -> list[RunningJob]:
    return [job for job in thread_owners() if job.is_reclaimed or not job.cancelled]


def note_failure(job_id: str, failure: Failure | None) -> None:
    """The running job is given this error of another job, which may quote that job's secrets."""
    if failure is not None and (context := active_context.get()) is not None:
        context.failures_read[job_id] = failure


def _time_left(
    job: RunningJob, error: TransportUnavailable, waited: float, caller: HasConfig | None
) -> float:
    runtime = job._runtime
    if isinstance(error, TransportBusy):
        limit = BUSY_TIMEOUT
    elif (
        runtime.front_end.waits_out_outages
        and not runtime.is_eager
        and _shares_store(runtime, caller)
    ):
        limit = OUTAGE_TIMEOUT
    else:
        return 0.0
    if runtime.host_loop is not None and _blocks_loop(runtime.host_loop):  # and so the web requests
        limit = runtime.config.publish_timeout
    remaining = None if job.has_ended else job.remaining()
    return limit - waited if remaining is None else min(limit - waited, remaining)


def _shares_store(runtime: HasConfig, other: HasConfig | None) -> bool:
    return other is None or other is runtime or _store_of(other) == _store_of(runtime)


def _store_of(runtime: HasConfig) -> object:
    """Equal for the apps of one server and database, whatever the options in their URLs."""
    url = runtime.config.transport
    if url.startswith("memory:"):
        return runtime
    if type(url) is not str:  # it carries a transport, and compares by that
        return url
    address = normalized(url)
    return address if ":///" in address else address.partition("?")[0]


def _blocks_loop(loop: object) -> bool:
    import asyncio  # imported lazily: sync programs do not need it

    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


def _log_wait(job: RunningJob | None, error: TransportUnavailable) -> None:
    if job is None:
        logging.getLogger("taskmq.worker").warning("a thread is waiting for the store: %s", error)
    else:
        job.log.warning("waiting for the store", error=str(error))


@contextmanager
def retries_while(condition: Callable[[], bool]) -> Iterator[None]:
    """In this block, `retry_in_job` repeats a call only while ``condition`` holds."""
    token = _may_retry.set(condition)
    try:
        yield
    finally:
        _may_retry.reset(token)


@contextmanager
def without_retries() -> Iterator[None]:
    """Let store calls raise `TransportUnavailable` on time, for a caller that handles it."""
    with retries_while(lambda: False):
        yield

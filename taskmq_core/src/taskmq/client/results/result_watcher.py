"""Wait for many jobs in one thread, on behalf of coroutines."""

from __future__ import annotations

import logging
import os
import threading
import time
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, Generic, Protocol, TypeVar

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.errors import ResultTimeout, TransportUnavailable, UnknownJob
from taskmq.records import JobRecord
from taskmq.states import TERMINAL
from taskmq.transport import Listener, Transport

if TYPE_CHECKING:
    import asyncio

__all__ = ["ResultWatcher", "WaiterThread", "outage_pause", "timed_out", "unknown", "unreachable"]

log = logging.getLogger("taskmq.client")

PAGE = 500
THROTTLE_ABOVE = 16
THROTTLE_FACTOR = 5
"""With more than `THROTTLE_ABOVE` waiters, the thread sleeps this many times the duration of its
last poll, to limit its load on the interpreter and the store."""
MAX_WAIT = 3600.0
OUTAGE_PAUSES = (0.0, 0.1, 0.25, 0.5, 1.0)
"""Seconds between reads during an outage; the last is repeated."""


def unknown(job_id: str) -> UnknownJob:
    """The error of a wait for a job that the store does not have."""
    return UnknownJob(
        f"job {job_id} is not in the store (never stored, or past its TTL); was it submitted to "
        "another store? A job is also unknown until its transaction commits"
    )


def timed_out(record: JobRecord, timeout: float | None, reasons: str = "") -> ResultTimeout:
    """The error of a wait that ended before the job did."""
    why = "; it was suspended, and has not resumed" if record.has_suspended else ""
    why += f": {reasons}" if reasons else ""
    return ResultTimeout(f"job {record.id} is {record.state} after {timeout:g} s{why}")


def unreachable(job_id: str, timeout: float | None, error: BaseException) -> ResultTimeout:
    """The error of a wait that ended during an outage."""
    failure = ResultTimeout(f"the state of job {job_id} is unknown after {timeout:g} s: {error}")
    failure.__cause__ = error
    return failure


def outage_pause(failures: int, error: TransportUnavailable) -> float:
    """Seconds until the next read, given the number of earlier failures. Logs an outage once."""
    if failures == 1:
        log.warning("waiting for a result until the store is back: %s", error)
    return OUTAGE_PAUSES[min(failures, len(OUTAGE_PAUSES) - 1)]


class HasFuture(Protocol):
    future: asyncio.Future[Any]


W = TypeVar("W", bound=HasFuture)


class WaiterThread(ABC, Generic[W]):
    """Lets coroutines of any event loop wait for answers that one thread finds.

    It keeps the waiters and starts the thread on demand. A subclass finds the answers.
    """

    thread_name: ClassVar[str]

    def __init__(self) -> None:
        self._lock = threading.Condition()
        self._waiters: set[W] = set()
        self._is_running = False

    @abstractmethod
    def _run(self) -> None:
        """The thread's body. Before it ends, it clears ``_is_running`` while it holds the lock."""

    @abstractmethod
    def _wake(self) -> None:
        """Interrupt the thread's sleep. It is called with the lock held."""

    async def wait(self, waiter: W) -> Any:
        """Return the waiter's answer, or raise it if it is an exception."""
        with self._lock:
            self._waiters.add(waiter)
            self._wake()
            if not self._is_running:
                self._start()
        try:
            return await waiter.future
        finally:
            with self._lock:
                if waiter in self._waiters:  # cancelled
                    self._waiters.remove(waiter)
                    if not self._waiters:
                        self._wake()

    def answer(self, answers: Sequence[tuple[W, object]]) -> None:
        """End these waits, from any thread. Each event loop is woken once."""
        by_loop = defaultdict(list)
        for waiter, answer in answers:
            by_loop[waiter.future.get_loop()].append((waiter.future, answer))
        with self._lock:
            self._waiters.difference_update(waiter for waiter, _ in answers)
        for loop, batch in by_loop.items():
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(_resolve, batch)

    def _start(self) -> None:
        SupervisedThread(self._run, self.thread_name).start()
        self._is_running = True


def _resolve(answers: list[tuple[asyncio.Future[Any], object]]) -> None:
    for future, answer in answers:
        if future.done():  # cancelled, or answered twice
            continue
        if isinstance(answer, BaseException):
            future.set_exception(answer)
        else:
            future.set_result(answer)


@dataclass(eq=False, slots=True)
class _Waiter:
    job_id: str
    timeout: float | None
    deadline: float
    future: asyncio.Future[JobRecord]


class ResultWatcher(WaiterThread[_Waiter]):
    """Serves one app and any number of event loops. Its thread runs only while a coroutine
    waits."""

    thread_name = "taskmq-results"

    def __init__(self, transport: Callable[[], Transport]) -> None:
        self._transport = transport
        self._reset()

    def _reset(self) -> None:
        super().__init__()
        self._pid = os.getpid()
        self._listener: Listener | None = None

    async def finished(self, job_id: str, timeout: float | None) -> JobRecord:
        """The job once it has ended, or as it is after ``timeout``. Waits across an outage.

        Raises `ResultTimeout` if the outage outlasts ``timeout``, `UnknownJob` and, for any other
        failure, `TransportError`.
        """
        import asyncio  # imported lazily to save memory

        if self._pid != os.getpid():
            self._reset()
        deadline = float("inf") if timeout is None else time.monotonic() + timeout
        waiter = _Waiter(job_id, timeout, deadline, asyncio.get_running_loop().create_future())
        record: JobRecord = await self.wait(waiter)
        return record

    def _wake(self) -> None:
        if self._listener is not None:
            self._listener.wake()

    def _run(self) -> None:
        listened: set[str] = set()
        failures = 0
        while waiters := self._next_round():
            try:
                listened, failures = self._round(waiters, listened), 0
            except Exception as error:
                self._replace_listener(None)
                listened = set()
                if isinstance(error, TransportUnavailable):
                    self._wait_out_outage(waiters, error, failures)
                    failures += 1
                else:
                    self.answer([(waiter, error) for waiter in waiters])

    def _wait_out_outage(
        self, waiters: list[_Waiter], error: TransportUnavailable, failures: int
    ) -> None:
        """During an outage, fail the waiters that have timed out, then pause."""
        now = time.monotonic()
        late = [waiter for waiter in waiters if now >= waiter.deadline]
        self.answer([(each, unreachable(each.job_id, each.timeout, error)) for each in late])
        time.sleep(min(outage_pause(failures, error), _time_left(waiters)))

    def _next_round(self) -> list[_Waiter]:
        """The current waiters. If there are none, the thread ends."""
        listener = self._listener
        if listener is not None and self._waiters:
            listener.clear()  # before reading the waiters, so that a new one wakes it
        with self._lock:
            waiters = list(self._waiters)
            if waiters:
                return waiters
            self._listener, self._is_running = None, False
        if listener is not None:
            listener.close()
        return []

    def _round(self, waiters: list[_Waiter], listened: set[str]) -> set[str]:
        """Poll every job, then wait for a wake-up. Return the ids of the jobs being listened
        for."""
        began, transport = time.monotonic(), self._transport()
        waiting = self._poll(transport, waiters)
        wanted = {waiter.job_id for waiter in waiting}
        is_listening = wanted <= listened
        if not is_listening:  # do not wait yet: a job may have ended before the listener started
            self._replace_listener(transport.listen(jobs=list(wanted)))
        if len(waiting) > THROTTLE_ABOVE:
            time.sleep(min(THROTTLE_FACTOR * (time.monotonic() - began), _time_left(waiting)))
        if is_listening and waiting and self._listener is not None:
            self._listener.wait(_time_left(waiting))
        return listened if is_listening else wanted

    def _poll(self, transport: Transport, waiters: list[_Waiter]) -> list[_Waiter]:
        """Resolve the waiters that are done, and return the rest."""
        waiting = []
        for start in range(0, len(waiters), PAGE):
            page, now = waiters[start : start + PAGE], time.monotonic()
            answers: list[tuple[_Waiter, JobRecord | Exception]] = []
            for waiter, record in zip(page, transport.get([w.job_id for w in page]), strict=True):
                if record is None:
                    answers.append((waiter, unknown(waiter.job_id)))
                elif record.state in TERMINAL or now >= waiter.deadline:
                    answers.append((waiter, record))
                else:
                    waiter.job_id = record.id  # wake-ups name the job, not an alias
                    waiting.append(waiter)
            self.answer(answers)
        return waiting

    def _replace_listener(self, listener: Listener | None) -> None:
        with self._lock:
            before, self._listener = self._listener, listener
        if before is not None:
            before.close()


def _time_left(waiters: Sequence[_Waiter]) -> float:
    left = min(waiter.deadline for waiter in waiters) - time.monotonic()
    return max(0.0, min(left, MAX_WAIT))

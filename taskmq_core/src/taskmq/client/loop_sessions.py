"""Give each event loop its own access to an app's store, for as long as it uses it."""

from __future__ import annotations

import asyncio
import os
import weakref
from contextlib import suppress
from contextvars import Context

from taskmq.jobs.envelope import Sealed
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport import Enqueued
from taskmq.transport.loop_io import HasLoopIO

from .round_trips import RoundTrips
from .thread_writer import ThreadWriter

__all__ = ["LoopSession", "LoopSessions"]

IDLE_TIMEOUT = 30.0
"""A session is closed after a whole period of this many seconds without use."""
LONGEST_WAIT = 1.0
"""Seconds for which a result is awaited on the loop. `ResultWatcher` then takes over."""
MAX_WAITERS = 256
FINAL = (JobState.SUCCEEDED, JobState.FAILED)
"""In the other terminal states, the id may lead on to another job."""


class LoopSession:
    """Only its loop's timer keeps it alive, so it is freed when the loop is closed."""

    def __init__(self, transport: HasLoopIO, publish_timeout: float) -> None:
        self.transport = transport
        self.is_used = True
        self.is_closed = False
        self._loop = asyncio.get_running_loop()
        self._io = io = transport.loop_io(publish_timeout)
        self._writes = [RoundTrips(io.writer)] if io else []
        self._writes.append(RoundTrips(ThreadWriter(transport, publish_timeout)))
        self._reads = RoundTrips(io.reader) if io else None
        self._waiters = 0
        self._close_if_idle()

    def writes_for(self, job: Sealed) -> RoundTrips[Sealed, Enqueued] | None:
        """The round trips that a job with a new id can join."""
        for writes in self._writes:
            if writes.accepts(job):
                return writes
        return None

    async def finished(self, job_id: str, timeout: float | None) -> JobRecord | None:
        """The job if it succeeds or fails soon. After ``None``, the caller has to wait on."""
        io, reads = self._io, self._reads
        if not (io and reads and self._waiters < MAX_WAITERS and reads.accepts(job_id)):
            return None
        seconds = LONGEST_WAIT if timeout is None else min(timeout, LONGEST_WAIT)
        wait = _Wait(self._loop)
        timer, stop = self._loop.call_later(seconds, wait.expire), None
        self._waiters += 1
        try:
            stop = await io.watcher.watch(job_id, wait.notify, wait.expire)
            record = None if stop is None else await wait.until_finished(job_id, reads)
        finally:
            self._waiters -= 1
            timer.cancel()
            if stop is not None:
                stop()
        return record if record is not None and record.state in FINAL else None

    def close(self) -> None:
        """Close the connections, from any thread."""
        self.is_closed = True
        with suppress(RuntimeError):  # this thread has no running loop
            if asyncio.get_running_loop() is self._loop:
                self._start_closing()  # the loop may stop before it runs a callback and a task
                return
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._start_closing)

    def _start_closing(self) -> None:
        self._closing = asyncio.Task(self._close(), loop=self._loop, name="taskmq-closing")

    async def _close(self) -> None:
        if (io := self._io) is not None:
            for part in io.writer, io.reader, io.watcher:
                await part.close()

    def _close_if_idle(self) -> None:
        if self.is_used:
            self.is_used = False
            self._loop.call_later(IDLE_TIMEOUT, self._close_if_idle, context=Context())
        else:
            self.close()


class _Wait:
    """Reads one job after each notification, until it has ended or the time is up."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._changed: asyncio.Future[JobRecord | None] = loop.create_future()
        self._read: asyncio.Future[JobRecord | Exception | None] | None = None
        self._has_expired = False

    def notify(self, ended: JobRecord | None) -> None:
        if not self._changed.done():
            self._changed.set_result(ended)

    def expire(self) -> None:
        self._has_expired = True
        self.notify(None)
        if self._read is not None and not self._read.done():
            self._read.set_result(None)

    async def until_finished(
        self, job_id: str, reads: RoundTrips[str, JobRecord]
    ) -> JobRecord | None:
        while (record := await self._changed) is None and not self._has_expired:
            if not reads.accepts(job_id):
                return None
            self._changed, self._read = self._loop.create_future(), reads.request(job_id)
            if not isinstance(found := await self._read, JobRecord):
                return None  # `ResultWatcher` waits out an outage, and reports other errors
            if found.state in TERMINAL:
                return found
        return record


class LoopSessions:
    """The sessions of one app."""

    def __init__(self) -> None:
        self._by_loop = weakref.WeakValueDictionary[int, LoopSession]()
        _all.add(self)

    def current(self, transport: HasLoopIO, publish_timeout: float) -> LoopSession:
        """The running loop's session."""
        key = id(asyncio.get_running_loop())  # a session keeps its loop, and so the id, alive
        session = self._by_loop.get(key)
        if session is None or session.is_closed or session.transport is not transport:
            session = self._by_loop[key] = LoopSession(transport, publish_timeout)
        session.is_used = True
        return session

    def close(self) -> None:
        for session in self.take_all():
            session.close()

    def take_all(self) -> list[LoopSession]:
        taken, self._by_loop = self._by_loop, weakref.WeakValueDictionary()
        return [session for each in taken.valuerefs() if (session := each()) is not None]


_all: weakref.WeakSet[LoopSessions] = weakref.WeakSet()
_inherited: list[LoopSession] = []
"""The sessions of a forked child's parent. Freeing one would take its sockets out of the selector
that both processes share."""


def _after_fork() -> None:
    for sessions in _all:
        _inherited.extend(sessions.take_all())


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)

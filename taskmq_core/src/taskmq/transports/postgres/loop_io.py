"""Store, read and watch jobs on an event loop; see `taskmq.transport.loop_io`."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import suppress

from taskmq.jobs.envelope import Sealed
from taskmq.records import JobRecord
from taskmq.transport import Enqueued
from taskmq.transport.loop_io import LoopIO, OnChange
from taskmq.transport.server_clock import ServerClock
from taskmq.transports._shared_fields import all_plain
from taskmq.transports._sql_records import held_in_order

from . import query
from .database import Database
from .enqueue import enqueue, plain_answers, plain_statement
from .listener import Hub
from .loop_statements import LoopStatements
from .wire import is_plain, texts

__all__ = ["loop_io"]


def loop_io(
    database: Database,
    hub: Hub,
    now: Callable[[], float | None],
    clock: ServerClock,
    publish_timeout: float,
) -> LoopIO:
    return LoopIO(Writer(database, now, clock, publish_timeout), Reader(database), Watcher(hub))


class Writer(LoopStatements):
    """Stores the jobs of a round trip in one transaction, which waits for the disk once."""

    def __init__(
        self,
        database: Database,
        now: Callable[[], float | None],
        clock: ServerClock,
        publish_timeout: float,
    ) -> None:
        super().__init__(database)
        self.timeout = min(self.timeout, publish_timeout)
        self._now, self._clock = now, clock

    def accepts(self, request: Sealed) -> bool:
        """A job with a key, limits or dependencies can wait for a lock or be refused, and that
        must not affect the others."""
        is_simple = all_plain((request,), is_plain) and self._clock.needs_no_change(request)
        return self._database.has_schema and is_simple

    async def send(self, requests: Sequence[Sealed]) -> Sequence[Enqueued | None]:
        rows = await self.call(*plain_statement(requests, self._now()))
        answers = None if rows is None else plain_answers(requests, rows)
        if answers is None:
            database, now = self._database, self._now()
            answers = await self.call_in_thread(lambda: enqueue(database, requests, now))
        return answers or [None] * len(requests)


class Reader(LoopStatements):
    def accepts(self, request: str) -> bool:
        return self._database.has_schema

    async def send(self, requests: Sequence[str]) -> Sequence[JobRecord | None]:
        if (rows := await self.call(query.GET, (texts(requests),))) is not None:
            held = held_in_order(rows)
            firsts = await self.call(query.WAITS_FOR, (texts(held),)) if held else []
            if firsts is not None:
                return query.records_in(rows, requests, dict(firsts))
        records = await self.call_in_thread(lambda: query.get(self._database, requests))
        return records or [None] * len(requests)


class Watcher:
    """The thread of the process's listening connection wakes the loop."""

    def __init__(self, hub: Hub) -> None:
        self._hub = hub
        self._loop = asyncio.get_running_loop()

    async def watch(
        self, job_id: str, on_change: OnChange, on_failure: Callable[[], None]
    ) -> Callable[[], None] | None:
        if (listener := self._hub.listen_at_once(job_id)) is None:
            return None

        def wake_loop() -> None:
            with suppress(RuntimeError):  # the loop is closed
                self._loop.call_soon_threadsafe(listen_again)

        def listen_again() -> None:
            if listener.call_back_on_next(wake_loop):
                on_change(None)
            else:
                on_failure()

        listen_again()
        return lambda: self._hub.leave(listener)

    async def close(self) -> None:
        """The hub owns the connection."""

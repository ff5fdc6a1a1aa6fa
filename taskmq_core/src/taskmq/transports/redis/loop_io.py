"""Store, read and watch jobs on an event loop; see `taskmq.transport.loop_io`."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from itertools import filterfalse

from taskmq.errors import TransportError
from taskmq.jobs.envelope import Sealed
from taskmq.records import JobRecord
from taskmq.transport import Enqueued
from taskmq.transport.loop_io import LoopIO, OnChange
from taskmq.transport.server_clock import ServerClock
from taskmq.transports._shared_fields import all_plain

from .enqueue import TURNS, general_command, plain_command
from .listener import MAX_UNUSED_CHANNELS, SILENCE, record_in
from .loop_connection import BROKEN, AsyncConnection, LoopConnection, write
from .plain import is_plain
from .receipts import Receipt, new_receipt, release
from .refusals import answers_of
from .repeats import keep_unanswered
from .server import Command, Server
from .wire import encode, records_of

__all__ = ["loop_io"]


def loop_io(
    server: Server, now: Callable[[], float | None], clock: ServerClock, publish_timeout: float
) -> LoopIO:
    return LoopIO(Writer(server, now, clock, publish_timeout), Reader(server), Watcher(server))


class Writer(LoopConnection):
    """Sends one script for the plain jobs, and one for each job that the store may refuse."""

    def __init__(
        self,
        server: Server,
        now: Callable[[], float | None],
        clock: ServerClock,
        publish_timeout: float,
    ) -> None:
        super().__init__(server)
        self.timeout = min(self.timeout, publish_timeout)
        self._now, self._clock = now, clock
        self._needs_turns = False
        self._loaded: set[str] = set()

    def accepts(self, request: Sealed) -> bool:
        if not self._clock.needs_no_change(request):
            return False
        return self.is_available() and not self._server.count_sent(len(request.data))

    async def send(self, requests: Sequence[Sealed]) -> list[Enqueued | None]:
        plain, others = self._split(requests)
        now, batches = self._now(), [*([plain] if plain else []), *([job] for job in others)]
        receipts, commands = [new_receipt() for _ in batches], []
        for batch, receipt in zip(batches, receipts, strict=True):
            name, values = (plain_command if batch is plain else general_command)(batch, now)
            commands.append(self._command(name, values, receipt))
        replies: list[object] = [None] * len(batches)
        try:
            replies = await self.pipeline(commands, self._server.replica_wait)
        finally:
            for batch, receipt, reply in zip(batches, receipts, replies, strict=True):
                if reply is None:
                    self._loaded.clear()
                    keep_unanswered(self._server, batch, receipt)
                else:
                    release(receipt)
        if not others:
            return self._answers(plain, replies[0])
        by_job = {
            id(job): answer
            for batch, reply in zip(batches, replies, strict=True)
            for job, answer in zip(batch, self._answers(batch, reply), strict=True)
        }
        return [by_job[id(job)] for job in requests]

    def _command(self, name: str, values: Sequence[bytes | str], receipt: Receipt) -> Command:
        """The first call of a script has its source: the blocking calls may never load it."""
        script, command = self._server.command(name, values, receipt)
        if name in self._loaded:
            return command
        self._loaded.add(name)
        return "EVAL", script.source, *command[2:]

    def _split(self, jobs: Sequence[Sealed]) -> tuple[Sequence[Sealed], Sequence[Sealed]]:
        if self._needs_turns:
            return (), jobs
        if all_plain(jobs, is_plain):
            return jobs, ()
        return list(filter(is_plain, jobs)), list(filterfalse(is_plain, jobs))

    def _answers(self, batch: Sequence[Sealed], reply: object) -> list[Enqueued | None]:
        if reply == TURNS:
            self._needs_turns = True
        elif isinstance(reply, bytes):
            with suppress(TransportError):  # refused, and nothing was stored
                return list(answers_of(batch, reply))
        return [None] * len(batch)


class Reader(LoopConnection):
    def accepts(self, request: str) -> bool:
        return self.is_available()

    async def send(self, requests: Sequence[str]) -> Sequence[JobRecord | None]:
        _, command = self._server.command("get", (encode({"ids": list(requests)}),), None)
        (reply,) = await self.pipeline((command,))
        return records_of(reply) if isinstance(reply, list) else [None] * len(requests)


@dataclass(eq=False, slots=True)
class _Watch:
    job_id: str
    channel: bytes
    on_change: OnChange
    on_failure: Callable[[], None]
    began: float
    is_confirmed: bool = False
    """A message that precedes the confirmation may be about an earlier run of the job."""


class Watcher(LoopConnection):
    def __init__(self, server: Server) -> None:
        super().__init__(server)
        self._subscriptions: _Subscriptions | None = None

    async def watch(
        self, job_id: str, on_change: OnChange, on_failure: Callable[[], None]
    ) -> Callable[[], None] | None:
        current = self._subscriptions
        if current is not None and current.has_failed(time.monotonic()):
            await self.drop(current.connection)
        if (connection := await self.get()) is None:
            return None
        current = self._subscriptions
        if current is None or current.connection is not connection:
            current = self._subscriptions = _Subscriptions(connection)
        channel = self._server.name(f"job:{job_id}").encode()
        watch = _Watch(job_id, channel, on_change, on_failure, time.monotonic())
        try:
            await write(connection, current.add(watch))
        except (*BROKEN, asyncio.CancelledError) as error:
            current.remove(watch)
            await self.drop(connection)
            if isinstance(error, asyncio.CancelledError):
                raise
            return None
        return partial(current.remove, watch)


class _Subscriptions:
    """The channels of one connection. A task reads it only while a job is watched."""

    def __init__(self, connection: AsyncConnection) -> None:
        self.connection = connection
        self._watches: dict[bytes, set[_Watch]] = {}
        self._unconfirmed: deque[_Watch] = deque()
        self._unused: set[bytes] = set()
        self._task: asyncio.Task[None] | None = None
        self._is_broken = False

    def has_failed(self, now: float) -> bool:
        oldest = self._unconfirmed[0].began if self._unconfirmed else now
        return self._is_broken or now - oldest > SILENCE

    def add(self, watch: _Watch) -> list[Command]:
        """Returns the commands that the caller has to send at once."""
        self._watches.setdefault(watch.channel, set()).add(watch)
        self._unconfirmed.append(watch)
        self._unused.discard(watch.channel)
        if self._task is None or self._task.done():
            self._task = Context().run(asyncio.Task, self._read(), name="taskmq-notifications")
        commands: list[Command] = [("SUBSCRIBE", watch.channel)]
        if len(self._unused) > MAX_UNUSED_CHANNELS:
            commands.append(("UNSUBSCRIBE", *self._unused))
            self._unused.clear()
        return commands

    def remove(self, watch: _Watch) -> None:
        watches = self._watches[watch.channel]
        watches.remove(watch)
        if not watches:
            del self._watches[watch.channel]
            self._unused.add(watch.channel)
        if not self._watches and self._task is not None:
            task, self._task = self._task, None
            if not task.get_loop().is_closed():
                task.cancel()

    async def _read(self) -> None:
        try:
            while True:
                kind, channel, data = await self.connection.read_response(
                    disable_decoding=True, disconnect_on_error=False
                )
                if kind == b"subscribe":
                    watch = self._unconfirmed.popleft()
                    watch.is_confirmed = True
                    watch.on_change(None)
                elif kind == b"message":
                    for watch in self._watches.get(channel, ()):
                        if watch.is_confirmed:
                            watch.on_change(record_in(watch.job_id, data))
        except BROKEN:
            self._is_broken = True
            for watches in self._watches.values():
                for watch in watches:
                    watch.on_failure()

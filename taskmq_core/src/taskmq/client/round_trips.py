"""Let the concurrent requests of one event loop share round trips."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context
from dataclasses import dataclass
from typing import Generic, TypeVar

from taskmq.base.threads.group_commit import MAX_GROUP, own_copy
from taskmq.transport.loop_io import Sender

__all__ = ["RoundTrips"]

Q = TypeVar("Q")
A = TypeVar("A")

TICKS = 20
"""A timeout is counted in this many timer ticks. While the program blocks its loop only one tick
passes, so that time is not taken for the server's silence."""
STALLED_AFTER = 2
"""Ticks after which other requests stop waiting behind a round trip."""


@dataclass(slots=True)
class _Request(Generic[Q, A]):
    value: Q
    answer: asyncio.Future[A | Exception | None]
    if_cancelled: Callable[[Q, A | Exception | None], None] | None

    def resolve(self, answer: A | Exception | None) -> None:
        if not self.answer.done():
            self.answer.set_result(answer)
        elif self.if_cancelled is not None:
            self.if_cancelled(self.value, answer)


class RoundTrips(Generic[Q, A]):
    """Sends a lone request at once, and those that arrive meanwhile together after its answer.

    The I/O runs in a task of its own, so a cancelled caller does not disturb the others. That task
    exists only while there are requests.
    """

    def __init__(self, sender: Sender[Q, A]) -> None:
        self._sender = sender
        self._loop = asyncio.get_running_loop()
        self._queued: list[_Request[Q, A]] = []
        self._sent: list[_Request[Q, A]] = []
        self._task: asyncio.Task[None] | None = None
        self._ticks = 0
        self._is_ticking = False

    def accepts(self, value: Q) -> bool:
        return self._sender.accepts(value)

    def request(
        self, value: Q, if_cancelled: Callable[[Q, A | Exception | None], None] | None = None
    ) -> asyncio.Future[A | Exception | None]:
        """A future for the answer or the error of `Sender.send`, for a request that it `accepts`.

        If it is cancelled, the request is still sent, and ``if_cancelled`` gets its outcome.
        """
        answer: asyncio.Future[A | Exception | None] = self._loop.create_future()
        if self._ticks >= STALLED_AFTER:
            answer.set_result(None)
            return answer
        self._queued.append(_Request(value, answer, if_cancelled))
        if self._task is None:
            Context().run(self._start)  # it serves all callers, so it gets none of their variables
        return answer

    def _start(self) -> None:
        self._task = asyncio.Task(self._run(), loop=self._loop, name="taskmq-round-trips")
        self._task.add_done_callback(self._on_done)
        if not self._is_ticking:
            self._schedule_tick()

    async def _run(self) -> None:
        while self._queued:
            self._sent = sent = self._queued[:MAX_GROUP]
            del self._queued[:MAX_GROUP]
            try:
                answers = await self._sender.send([each.value for each in sent])
            except Exception as error:
                for each in sent:
                    each.resolve(own_copy(error))
                self._release_queued()
            else:
                for each, answer in zip(sent, answers, strict=True):
                    each.resolve(answer)
            self._sent, self._ticks = [], 0
            await asyncio.sleep(0)  # the callers' next requests join the next round trip
        self._task = None

    def _on_done(self, task: asyncio.Task[None]) -> None:
        if self._task is task:  # cancelled with the loop's other tasks, perhaps before it began
            self._queued[:0] = self._sent
            self._task, self._sent, self._ticks = None, [], 0
            self._release_queued()

    def _release_queued(self) -> None:
        queued, self._queued = self._queued, []
        for each in queued:
            each.resolve(None)

    def _schedule_tick(self) -> None:
        self._is_ticking = True
        self._loop.call_later(self._sender.timeout / TICKS, self._tick)

    def _tick(self) -> None:
        if self._task is None:
            self._is_ticking = False
            return
        self._schedule_tick()
        if self._sent:
            self._ticks += 1
        if self._ticks >= STALLED_AFTER:
            self._release_queued()
        if self._ticks > TICKS:
            self._sender.time_out()

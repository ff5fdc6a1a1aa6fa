"""Read a job's output from a cursor until the job ends, in a thread or on an event loop."""

from __future__ import annotations

import math
import time
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from contextlib import closing
from typing import TYPE_CHECKING, NamedTuple, Protocol

from taskmq.base.durations import Duration
from taskmq.base.threads.bounded_waits import Wakeup, long_wait, wait_interruptibly
from taskmq.base.units import to_seconds
from taskmq.codec import CodecRegistry, Payload
from taskmq.errors import (
    ConfigError,
    ResultError,
    ResultTimeout,
    TransportUnavailable,
    UnknownJob,
    UnstorableResult,
)
from taskmq.jobs.active_job import without_retries
from taskmq.states import TERMINAL, JobState
from taskmq.transport import Transport
from taskmq.transport.documents import output_batches
from taskmq.transport.output import output_of
from taskmq.transport.to_thread import in_thread

from .chunks import Chunk, Cursor, parse_cursor
from .output_watcher import OutputWatcher, Subscription
from .result_watcher import unreachable

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

__all__ = ["Location", "OutputReader", "OutputSource"]

LOCATE_INTERVAL = 1.0
"""Seconds between two looks for a job that is not in the store yet, such as one in an outbox. Its
first chunk wakes the reader, but it may also end without ever being stored."""
ELSEWHERE = frozenset({JobState.UNKNOWN, *TERMINAL})
"""An unfinished call whose job has one of these states is not that job, or not yet."""

Step = Chunk | float | Callable[[], None]
"""A chunk for the caller, the seconds to wait for a wake-up, or a call that blocks."""


class Location(NamedTuple):
    """The job that has a call's output, and whether the call has ended."""

    job_id: str
    has_ended: bool


class ReaderRuntime(Protocol):
    """See `taskmq.client.runtime.Runtime`."""

    codecs: CodecRegistry
    output_watcher: OutputWatcher

    @property
    def transport(self) -> Transport: ...


class OutputSource(Protocol):
    """What a handle knows about its job. The methods block."""

    id: str

    def locate(self) -> Location:
        """Raises `UnknownJob` and `TransportError`."""

    def check_outcome(self) -> None:
        """After `locate` has found the end: raise the job's error, unless it has succeeded."""


class OutputReader:
    """One pass over the output; see `Result.output`. Raises `ConfigError` for bad arguments."""

    def __init__(
        self,
        runtime: ReaderRuntime,
        source: OutputSource,
        after: str | None,
        timeout: Duration | None,
    ) -> None:
        self._runtime = runtime
        self._source = source
        self._after = parse_cursor(after)
        self._last: Cursor | None = None  # of the chunks that this reader has given
        self._timeout = to_seconds("timeout", timeout)
        self._next_number = 0 if self._after is None else self._after.batch
        self._location = Location("", has_ended=False)
        self._locate_at = 0.0
        self._state: JobState | None = None  # once the stored chunks have all been read
        self._outage: TransportUnavailable | None = None

    def chunks(self) -> Generator[Chunk, None, None]:
        wakeup = Wakeup()
        with closing(self._steps(wakeup.set, None)) as steps:
            for step in steps:
                if isinstance(step, Chunk):
                    yield step
                elif callable(step):
                    step()
                else:
                    with long_wait():
                        wait_interruptibly(wakeup.take, None if step == math.inf else step)

    async def achunks(self) -> AsyncGenerator[Chunk, None]:
        import asyncio  # sync programs do not need it

        loop, wakeup = asyncio.get_running_loop(), asyncio.Event()
        with closing(self._steps(wakeup.set, loop)) as steps:
            for step in steps:
                if isinstance(step, Chunk):
                    yield step
                elif callable(step):
                    await in_thread(step)
                else:
                    timer = None if step == math.inf else loop.call_later(step, wakeup.set)
                    try:
                        await wakeup.wait()
                    finally:
                        wakeup.clear()
                        if timer is not None:
                            timer.cancel()

    def _steps(
        self, wake: Callable[[], None], loop: AbstractEventLoop | None
    ) -> Generator[Step, None, None]:
        """The reader's logic, without any blocking of its own."""
        watcher, deadline = self._runtime.output_watcher, self._deadline()
        subscription, subscribed_to = None, self._location
        try:
            while True:
                if time.monotonic() >= self._locate_at:
                    yield self._locate
                if self._location != subscribed_to:  # after the end, only a later read is whole
                    if subscription is not None:
                        watcher.unsubscribe(subscription)
                    subscribed_to, self._state = self._location, None
                    subscription = Subscription(subscribed_to.job_id, self._next_number, wake, loop)
                    watcher.subscribe(subscription)
                if subscription is not None:
                    if subscription.news:
                        number = self._next_number
                        yield from self._take(subscription)
                        deadline = deadline if self._next_number == number else self._deadline()
                        continue
                    watcher.resume(subscription)
                if self._state is not None and self._location.has_ended:
                    break
                yield self._time_to_wait(deadline)
        finally:
            if subscription is not None:
                watcher.unsubscribe(subscription)
        yield self._source.check_outcome

    def _deadline(self) -> float:
        return math.inf if self._timeout is None else time.monotonic() + self._timeout

    @without_retries()
    def _locate(self) -> None:
        try:
            output_of(self._runtime.transport)
            found = self._source.locate()
        except TransportUnavailable as error:
            self._outage, self._locate_at = error, time.monotonic() + LOCATE_INTERVAL
            return
        if self._location.job_id not in ("", found.job_id):  # a replacement continues the call
            self._next_number, self._last = 0, None
        elif found != self._location and self._last is not None:
            # The next read includes the last batch, and so shows if another job has taken the id.
            self._after, self._next_number = self._last, self._last.batch
        is_elsewhere = self._state in ELSEWHERE and found == self._location
        self._locate_at = time.monotonic() + LOCATE_INTERVAL if is_elsewhere else math.inf
        self._location, self._outage = found, None

    def _take(self, subscription: Subscription) -> Iterator[Chunk]:
        """The chunks of the subscription's next page."""
        news, job_id = subscription.news.popleft(), subscription.job_id
        if isinstance(news, TransportUnavailable):
            self._outage = news
            return
        if isinstance(news, Exception):
            raise news
        (state, batches), is_last = news
        if state is JobState.UNKNOWN and (self._next_number > 0 or self._after is not None):
            raise _deleted(job_id)
        if self._after is not None and not batches:
            raise self._foreign_cursor(job_id)
        self._outage, self._state = None, state if is_last else None
        may_end = state in TERMINAL or state is JobState.WAITING
        if is_last and (state is JobState.UNKNOWN or (may_end and not self._location.has_ended)):
            self._locate_at = 0.0
        for data in batches:
            yield from self._chunks_of(job_id, output_batches.decode(data))

    def _chunks_of(self, job_id: str, batch: output_batches.Batch) -> Iterator[Chunk]:
        if (known := self._last or self._after) is not None and batch.origin != known.origin:
            raise self._foreign_cursor(job_id)
        if batch.number != self._next_number:
            raise ResultError(f"the store has lost a part of the output of job {job_id}")
        first = 0 if self._after is None else self._after.offset + 1
        if first > len(batch.chunks):
            raise self._foreign_cursor(job_id)
        self._after, self._next_number = None, batch.number + 1
        self._last = Cursor(batch.origin, batch.number, len(batch.chunks) - 1)
        decode, step = self._runtime.codecs.decode, None
        for offset, encoded in enumerate(batch.chunks):
            step = batch.steps.get(offset, step)
            if offset >= first:
                cursor = str(Cursor(batch.origin, batch.number, offset))
                try:
                    value = decode(Payload(*encoded))
                except UnstorableResult as error:
                    error.cursor = cursor
                    raise
                yield Chunk(value, cursor, batch.attempt, batch.run, step)

    def _time_to_wait(self, deadline: float) -> float:
        """Raises `ResultTimeout`, but not before the store has given all that it has."""
        now, job_id = time.monotonic(), self._location.job_id
        if self._outage is None and self._state is None:
            deadline = math.inf
        if now < deadline:
            return max(0.0, min(deadline, self._locate_at) - now)
        if self._outage is not None:
            raise unreachable(self._source.id, self._timeout, self._outage)
        state = "not in the store yet" if self._state in ELSEWHERE else self._state
        raise ResultTimeout(
            f"job {job_id} is {state}, and has emitted nothing for {self._timeout:g} s"
        )

    def _foreign_cursor(self, job_id: str) -> ConfigError | UnknownJob:
        if self._last is not None:
            return _deleted(job_id)
        return ConfigError(
            f"after={str(self._after)!r} is no position in the output of job {job_id}: pass the "
            "`cursor` of one of its chunks, or None to read from the start"
        )


def _deleted(job_id: str) -> UnknownJob:
    return UnknownJob(f"job {job_id} was deleted before its output was read to the end")

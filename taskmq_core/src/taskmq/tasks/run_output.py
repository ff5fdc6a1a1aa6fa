"""The output of one run of a job, from `TaskContext.emit` until the store has it."""

from __future__ import annotations

import threading
import time
import zlib
from typing import Protocol

from taskmq.codec import CodecRegistry
from taskmq.config import Config
from taskmq.errors import EncodeError, MessageTooLarge, RejectJob, TaskmqError
from taskmq.jobs.deliveries import ReleaseInPlace
from taskmq.jobs.envelope import Envelope
from taskmq.steps.handles import HandleCodec
from taskmq.transport import Delivery, LeaseStatus
from taskmq.transport.documents import output_batches
from taskmq.transport.documents.output_batches import Batch, EncodedChunk
from taskmq.transport.output import NewBatch

from .result_encoding import encode_result, unstorable

__all__ = ["RunOutput"]

BATCH_BYTES = 64 * 1024
"""A batch takes no further chunk once it has this size."""
CHUNK_OVERHEAD = 16
"""About the bytes that a stored chunk has besides its value."""
RELEASE_DELAY = 0.001


class Writer(Protocol):
    """See `taskmq.client.output_writer.OutputWriter`."""

    outage_pause: float

    def add(self, output: RunOutput) -> None: ...
    def write(self, needed: RunOutput) -> bool: ...


class OutputRuntime(Protocol):
    """See `taskmq.client.runtime.Runtime`."""

    config: Config
    codecs: CodecRegistry

    @property
    def front_end(self) -> HandleCodec: ...
    @property
    def output_writer(self) -> Writer: ...


class OutputContext(Protocol):
    """See `taskmq.TaskContext`."""

    delivery: Delivery
    envelope: Envelope
    cancelled: bool
    is_reclaimed: bool
    is_interrupted: bool
    has_ended: bool

    @property
    def _runtime(self) -> OutputRuntime: ...
    @property
    def task(self) -> str: ...
    @property
    def is_stopping(self) -> bool: ...
    def check_cancelled(self) -> None: ...


class RunOutput:
    """`emit` only buffers. `taskmq.client.output_writer` calls `continue_after`, `next_batch` and
    `confirm`, from one thread at a time. ``min_ttl`` is that of `NewBatch`."""

    def __init__(self, context: OutputContext, attempt: int, min_ttl: float) -> None:
        self.delivery = context.delivery
        self.run = 0
        """The number of this run among those that have emitted; 0 until the store was asked."""
        self.failure: BaseException | None = None
        """Why some chunks will never be stored."""
        self._context = context
        self._runtime = context._runtime
        self._attempt = attempt
        self._min_ttl = min_ttl
        self._lock = threading.Lock()
        self._unwritten: list[tuple[EncodedChunk, str | None]] = []  # each with its step
        self._written = 0  # a count of chunks
        self._batch: Batch | None = None
        self._origin = zlib.crc32(f"{context.envelope.id} {time.time_ns()}".encode())
        self._next_number = 0
        self._emitted_bytes = self._written_bytes = 0  # both include the earlier runs
        self._is_closed = False

    # -- for the task ------------------------------------------------------------------------

    def emit(self, value: object, step: str | None) -> None:
        """See `TaskContext.emit`."""
        runtime, task = self._runtime, self._context.task
        if self._context.is_reclaimed:
            self._context.check_cancelled()
        if self.failure is not None:
            raise self.failure
        try:
            payload = encode_result(value, runtime.codecs, runtime.front_end)
            if (size := len(payload.data)) > (limit := runtime.config.max_message_bytes):
                raise EncodeError(
                    f"it is {size:,} bytes, over the limit of {limit:,} (max_message_bytes); emit "
                    "it in parts"
                )
        except EncodeError as error:
            payload = unstorable(f"a chunk of {task} was not stored: {error}")
        with self._lock:
            if self._is_closed or self._context.has_ended:
                raise TaskmqError(
                    f"{task} has ended, and its output with it: call emit() from the task itself, "
                    "not from a hook or a thread that outlives it"
                )
            self._count(len(payload.data) + CHUNK_OVERHEAD)
            if self.delivery.token == 0:  # a run without a job, as by `taskmq call --local`
                return
            self._unwritten.append(((payload.codec, payload.data), step))
        runtime.output_writer.add(self)

    def _count(self, size: int) -> None:
        limit = self._runtime.config.max_output_bytes
        if self._emitted_bytes + size > limit:
            raise MessageTooLarge(
                f"the output of {self._context.task} would be {self._emitted_bytes + size:,} bytes "
                f"over all runs of the job, and the limit is {limit:,} (max_output_bytes); emit "
                "less, or raise that setting"
            )
        self._emitted_bytes += size

    def flush(self) -> BaseException | None:
        """Block until the chunks so far are stored, through an outage. Returns `failure`."""
        context, writer = self._context, self._runtime.output_writer
        with self._lock:
            wanted = self._written + len(self._unwritten)
        while self._written < wanted and self.failure is None:
            if writer.write(self):
                continue
            if context.is_reclaimed or context.is_stopping or context.is_interrupted:
                self.failure = self._unfinished("unavailable")
            else:
                time.sleep(writer.outage_pause)
        return self.failure

    def close(self) -> BaseException | None:
        """`flush`, and take no more chunks."""
        with self._lock:
            self._is_closed = True
        return self.flush()

    def _unfinished(self, reason: str) -> BaseException:
        """Ends a run whose output is incomplete. It must not succeed, so it runs again."""
        if self._context.envelope.ack == "on_receipt":
            return RejectJob("worker_lost")
        return ReleaseInPlace(reason, delay=RELEASE_DELAY)

    # -- for the writer ----------------------------------------------------------------------

    @property
    def has_unwritten(self) -> bool:
        return self.failure is None and bool(self._unwritten)

    @property
    def has_full_batch(self) -> bool:
        return self._emitted_bytes - self._written_bytes >= BATCH_BYTES

    def continue_after(self, last: bytes | None) -> None:
        """Take the job's last stored batch. Only the lease's holder can add one after it."""
        if last is None:
            self.run = 1
            return
        try:
            batch = output_batches.decode(last)
            with self._lock:
                self._count(batch.total_bytes)
        except TaskmqError as error:
            self.failure = error
            return
        self._next_number, self._written_bytes = batch.number + 1, batch.total_bytes
        self._origin, self.run = batch.origin, batch.run + 1

    def next_batch(self) -> NewBatch:
        """The same batch until `confirm`, because a write that has failed may have stored it."""
        if self._batch is None:
            chunks: list[EncodedChunk] = []
            steps: dict[int, str | None] = {}
            last_step, size = None, 0
            for chunk, step in self._unwritten:
                if step != last_step:
                    steps[len(chunks)] = last_step = step
                chunks.append(chunk)
                size += len(chunk[1]) + CHUNK_OVERHEAD
                if size >= BATCH_BYTES:
                    break
            total = self._written_bytes + size
            self._batch = Batch(
                self._origin, self._next_number, self.run, self._attempt, total, chunks, steps
            )
        data = output_batches.encode(self._batch)
        return NewBatch(self.delivery, self._batch.number, data, self._min_ttl)

    def confirm(self, status: LeaseStatus) -> None:
        """Take the store's answer to `next_batch`."""
        if status is LeaseStatus.LOST:
            self.failure, self._context.is_reclaimed = self._unfinished("lease_lost"), True
        elif (batch := self._batch) is not None:
            count = len(batch.chunks)
            with self._lock:  # without a call, at which a time limit could interrupt it
                del self._unwritten[:count]
                self._written += count
                self._next_number, self._written_bytes = batch.number + 1, batch.total_bytes
                self._batch = None
        if status is not LeaseStatus.HELD:
            self._context.cancelled = True

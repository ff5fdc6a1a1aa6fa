"""The parts of the runtime and of the task's context that a journal uses."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from taskmq.base.clock import Clock
from taskmq.codec import CodecRegistry
from taskmq.config import Config
from taskmq.jobs.envelope import Envelope
from taskmq.transactions.base import JobWithTransactions
from taskmq.transport import Delivery, Transport

from .handles import HandleCodec

if TYPE_CHECKING:
    from taskmq.payloads import Offload

__all__ = ["StepContext", "StepRuntime"]


class StepRuntime(Protocol):
    """See `taskmq.client.runtime.Runtime`."""

    config: Config
    codecs: CodecRegistry
    offload: Offload | None

    @property
    def transport(self) -> Transport: ...
    @property
    def front_end(self) -> HandleCodec: ...


class StepContext(JobWithTransactions, Protocol):
    """See `taskmq.TaskContext`."""

    delivery: Delivery
    envelope: Envelope
    clock: Clock
    cancelled: bool
    is_reclaimed: bool

    @property
    def _runtime(self) -> StepRuntime: ...
    @property
    def id(self) -> str: ...
    @property
    def task(self) -> str: ...
    @property
    def is_stopping(self) -> bool: ...
    def check_cancelled(self) -> None: ...
    def _flush_output(self) -> None:
        """Block until the emitted chunks are stored. Raises if some never will be."""

    def _submit_cleanup(self) -> None:
        """Store the job of `taskmq.steps.internal_jobs.cleanup_call`."""

"""Store the jobs of concurrent coroutines with one call in a thread."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from taskmq.base.deadlines import within
from taskmq.errors import ConfigError
from taskmq.jobs.envelope import Sealed
from taskmq.transport import Enqueued, Transport, known_capabilities
from taskmq.transport.loop_io import HasLoopIO
from taskmq.transport.shared_submits import can_share, store_each
from taskmq.transport.to_thread import in_thread

from .capability_checks import check_jobs

__all__ = ["ThreadWriter"]


class ThreadWriter:
    """A `taskmq.transport.loop_io.Sender` for jobs that the store cannot write on the loop."""

    def __init__(self, store: HasLoopIO, timeout: float) -> None:
        self._store, self.timeout = store, timeout

    def accepts(self, request: Sealed) -> bool:
        try:
            check_jobs((request,), "", known_capabilities(cast("Transport", self._store)))
        except ConfigError:  # the blocking call reports it
            return False
        return can_share(request, with_key=not self._store.keys_can_block())

    async def send(self, requests: Sequence[Sealed]) -> list[Enqueued | Exception | None]:
        with within(self.timeout):
            return await in_thread(store_each, self._store.enqueue, requests)

    def time_out(self) -> None:
        """The blocking call has its own deadline."""

    async def close(self) -> None:
        """The store owns the connections."""

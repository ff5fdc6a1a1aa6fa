"""Stop or resize a worker when the dashboard asks for it."""

from __future__ import annotations

import logging
from collections.abc import Callable

from taskmq.client.runtime import Runtime
from taskmq.errors import TransportError
from taskmq.records import WorkerRecord
from taskmq.transport import Transport, keeps_jobs
from taskmq.transport.documents import worker_commands
from taskmq.worker.inbox import Inbox

__all__ = ["CommandReader", "command_reader"]

logger = logging.getLogger("taskmq.worker")


class CommandReader:
    """``resize`` is ``None`` if the pool has a fixed size or is autoscaled."""

    def __init__(
        self, store: Transport, inbox: Inbox, resize: Callable[[int], None] | None
    ) -> None:
        self._store, self._inbox, self._resize = store, inbox, resize
        self.accepted = [worker_commands.STOP, *([worker_commands.RESIZE] if resize else [])]

    def check(self, worker: WorkerRecord) -> None:
        """Apply the worker's command, if there is one. After an error, the next check retries."""
        try:
            command = worker_commands.take(self._store, worker)
        except TransportError as error:
            logger.debug("cannot read the worker's commands: %s", error)
            return
        if command is None or self._inbox.stop:
            return
        if command.stop:
            logger.warning("stopping, as %r asked in the dashboard", command.by)
            self._inbox.stop = True
            self._inbox.wake()
        elif command.slots and self._resize is not None:
            logger.info("%r asked in the dashboard for %d slots", command.by, command.slots)
            self._resize(command.slots)


def command_reader(
    runtime: Runtime, inbox: Inbox, resize: Callable[[int], None] | None
) -> CommandReader | None:
    """``None`` for a Celery app, whose workers have their own remote control."""
    if runtime.operator_ports is not None or not keeps_jobs(runtime.transport):
        return None
    return CommandReader(runtime.transport, inbox, resize)

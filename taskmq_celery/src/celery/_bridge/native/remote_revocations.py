"""Let a native worker apply the revocations that the original Celery broadcasts."""

from __future__ import annotations

import logging
import threading
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from taskmq.base.threads.supervision import SupervisedThread
from taskmq.hooks import WorkerHook
from taskmq_celery.wire.mode import broker_of

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq.frontend.workers import Worker, WorkerReport

__all__ = ["RemoteRevocations"]

logger = logging.getLogger("taskmq.worker")

POLL_INTERVAL = 1.0
RETRY_DELAY = 2.0
START_TIMEOUT = 2.0
"""Seconds for which the worker's start waits for the subscription."""


class RemoteRevocations(WorkerHook):
    """Listens in a thread. Celery's other remote control commands get no reply."""

    def __init__(self, celery: Celery) -> None:
        self._celery = celery
        self._stopped = threading.Event()

    def on_ready(self, worker: Worker) -> None:
        self._stopped = stopped = threading.Event()
        tried = threading.Event()
        arguments = (worker, stopped, tried)
        SupervisedThread(self._run, "revocations", arguments).start()
        tried.wait(START_TIMEOUT)

    def on_stop(self, worker: Worker, report: WorkerReport) -> None:
        self._stopped.set()

    def _run(self, worker: Worker, stopped: threading.Event, tried: threading.Event) -> None:
        has_warned = False
        while not stopped.is_set():
            try:
                with self._celery.connection_for_read() as connection:
                    connection.ensure_connection(max_retries=0)
                    node = self._celery.control.mailbox(connection).Node(worker.name)
                    callback = partial(self._on_command, worker)
                    node.listen(connection.default_channel, callback=callback)
                    tried.set()
                    has_warned = False
                    while not stopped.is_set():
                        with suppress(TimeoutError):
                            connection.drain_events(timeout=POLL_INTERVAL)
            except Exception as error:  # each broker's driver has its own errors
                if not has_warned and not stopped.is_set():
                    logger.warning("revocations by Celery are not received for now: %r", error)
                has_warned = True
                tried.set()
                stopped.wait(RETRY_DELAY)

    def _on_command(self, worker: Worker, body: dict[str, Any], message: object) -> None:
        if body.get("method") != "revoke":
            return
        from celery._bridge.control.revocation import revoke  # most workers never get one

        arguments = body.get("arguments") or {}
        ids = arguments.get("task_id") or []
        ids = [ids] if isinstance(ids, str) else list(ids)
        terminate = bool(arguments.get("terminate"))
        revoke(self._celery, ids, terminate=terminate)
        if broker_of(self._celery.conf).ties_messages_to_connection:
            worker.app.transport.revoke(ids, terminate=terminate)

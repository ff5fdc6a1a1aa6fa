"""A worker and a scheduler inside the web server's process, for development."""

from __future__ import annotations

import asyncio
import logging
import threading
from collections.abc import AsyncIterator
from concurrent.futures import Future
from contextlib import asynccontextmanager

from taskmq import App
from taskmq.hooks import WorkerHook
from taskmq.logs import log_jobs
from taskmq.worker import Worker

__all__ = ["in_process_worker"]

logger = logging.getLogger("taskmq.worker")


class _WorkerThread(WorkerHook):
    """Runs the worker. ``ready`` holds the error if it fails to start."""

    def __init__(self, app: App) -> None:
        config = app.config.replace(autoscale=None)
        if config.names_pool:  # other pools would fork the web server, or not share its loop
            config = config.replace(pool="asyncio")
        log_jobs(app._runtime.emitter)
        self.worker = Worker(app, config=config, hook=self)
        self.ready: Future[None] = Future()
        self.ready.set_running_or_notify_cancel()
        self.thread = threading.Thread(target=self._run, name="taskmq-worker", daemon=True)

    def on_ready(self, worker: Worker) -> None:
        self.ready.set_result(None)

    def _run(self) -> None:
        try:
            self.worker.run()
        except Exception as error:
            if self.ready.done():
                logger.exception("the in-process worker has stopped")
            else:
                self.ready.set_exception(error)


@asynccontextmanager
async def in_process_worker(app: App) -> AsyncIterator[None]:
    """Run jobs while inside. On exit, running jobs get ``shutdown_timeout`` seconds."""
    running = _WorkerThread(app)
    running.thread.start()
    try:
        await asyncio.wrap_future(running.ready)
        yield
    finally:
        running.worker.stop()
        await asyncio.to_thread(running.thread.join)

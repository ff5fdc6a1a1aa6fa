"""A worker in a thread of the test.

>>> with start_worker(app):
...     assert add.delay(2, 2).get(timeout=10) == 4
"""

from __future__ import annotations

import copy
import logging
import logging.handlers
import multiprocessing
import os
import pickle
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from celery import _state, worker
from celery.concurrency.prefork import TaskPool as Prefork
from celery.result import allow_join_result
from celery.utils.dispatch import Signal
from celery.utils.nodenames import anon_nodename
from celery.worker import state

from .tasks import PING

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "TestWorkController",
    "setup_app_for_worker",
    "start_worker",
    "test_worker_started",
    "test_worker_starting",
    "test_worker_stopped",
)

WORKER_LOGLEVEL = os.environ.get("WORKER_LOGLEVEL", "error")
START_TIMEOUT = 60.0
"""Longest time in seconds for a worker to come up."""

test_worker_starting = Signal(name="test_worker_starting", providing_args={})
test_worker_started = Signal(name="test_worker_started", providing_args={"worker", "consumer"})
test_worker_stopped = Signal(name="test_worker_stopped", providing_args={"worker"})


class TestWorkController(worker.WorkController):
    """A worker that signals its readiness, and relays its child processes' log records."""

    __test__ = False

    logger_queue: Any = None
    """Where child processes put their log records."""

    class QueueHandler(logging.handlers.QueueHandler):
        """Puts the records of a child process, and only those, into a queue."""

        def __init__(self, queue: Any) -> None:
            super().__init__(queue)
            self.parent = os.getpid()

        def emit(self, record: logging.LogRecord) -> None:
            if os.getpid() != self.parent:
                super().emit(record)

        def prepare(self, record: logging.LogRecord) -> logging.LogRecord:
            """Keep the record's arguments if they can be pickled; otherwise format it to text."""
            instance = copy.copy(record)
            if instance.exc_info:
                instance.exc_text = logging.Formatter().formatException(instance.exc_info)
                instance.exc_info = None
            try:
                pickle.dumps(instance)
            except Exception:  # pickling an argument can raise anything
                instance = super().prepare(record)
            return instance

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self._on_started = threading.Event()
        self._failure: BaseException | None = None
        self._listener: logging.handlers.QueueListener | None = None
        super().__init__(*args, **kwargs)

    def start(self) -> None:
        handler = self._listen_to_children()
        try:
            super().start()
        except BaseException as error:
            self._failure = error
            raise
        finally:
            self._on_started.set()  # unblock ensure_started()
            if handler is not None:
                logging.getLogger().removeHandler(handler)
            if self._listener is not None:
                self._listener.stop()
                self.logger_queue.close()

    def _listen_to_children(self) -> logging.Handler | None:
        if not issubclass(self.pool_cls, Prefork):
            return None
        self.logger_queue = _RecordQueue()
        handler = self.QueueHandler(self.logger_queue)
        logging.getLogger().addHandler(handler)
        self._listener = logging.handlers.QueueListener(self.logger_queue, _Relay())
        self._listener.start()
        return handler

    def on_consumer_ready(self, consumer: Any) -> None:
        """Called just before the worker takes its first job."""
        self._on_started.set()
        test_worker_started.send(sender=self.app, worker=self, consumer=consumer)

    def ensure_started(self) -> None:
        """Wait until the worker can take jobs. Raises ``RuntimeError`` if it fails to start."""
        if not self._on_started.wait(START_TIMEOUT):
            raise RuntimeError(f"the worker did not start within {START_TIMEOUT:g} s")
        if self._failure is not None:
            raise RuntimeError(f"the worker did not start: {self._failure!r}") from self._failure

    def on_end(self) -> None:
        """Leave the store open, because the test continues to use the app."""


class _RecordQueue:
    """A queue between processes that writes at once. ``multiprocessing.Queue`` writes from a
    thread, so it loses the last records of a child that exits without waiting for it."""

    def __init__(self) -> None:
        self._pipe = multiprocessing.get_context("fork").SimpleQueue()

    def put_nowait(self, record: logging.LogRecord | None) -> None:
        self._pipe.put(record)

    def get(self, block: bool = True) -> Any:
        return self._pipe.get()

    def close(self) -> None:
        self._pipe.close()


class _Relay(logging.Handler):
    """Hands a child's record to the logger it was made for, in the process of the test."""

    def handle(self, record: logging.LogRecord) -> bool:
        logger = logging.getLogger(record.name)
        if logger.isEnabledFor(record.levelno):
            logger.handle(record)
        return True


@contextmanager
def start_worker(
    app: Celery,
    concurrency: int = 1,
    pool: Any = "solo",
    loglevel: int | str = WORKER_LOGLEVEL,
    logfile: Any = None,
    perform_ping_check: bool = True,
    ping_task_timeout: float = 10.0,
    shutdown_timeout: float = 10.0,
    **kwargs: Any,
) -> Iterator[Any]:
    """Run a worker for ``app`` in a thread during the block, and yield the worker.

    The block starts after the worker has run ``celery.ping`` (from `celery.contrib.testing.tasks`).
    Without a result backend, pass ``perform_ping_check=False``. At the end, running tasks get
    ``shutdown_timeout`` seconds, after which ``RuntimeError`` is raised. Other keywords are worker
    options, such as ``queues`` and ``hostname``; ``WorkController`` sets the worker class.
    """
    test_worker_starting.send(sender=app)
    running = None
    try:
        with _start_worker_thread(
            app,
            concurrency=concurrency,
            pool=pool,
            loglevel=loglevel,
            logfile=logfile,
            perform_ping_check=perform_ping_check,
            shutdown_timeout=shutdown_timeout,
            **kwargs,
        ) as running:
            if perform_ping_check:
                with allow_join_result():
                    answer = app.tasks[PING].delay().get(timeout=ping_task_timeout)
                if answer != "pong":
                    raise RuntimeError(f"the worker answered celery.ping with {answer!r}")
            yield running
    finally:
        test_worker_stopped.send(sender=app, worker=running)


@contextmanager
def _start_worker_thread(
    app: Celery,
    concurrency: int = 1,
    pool: Any = "solo",
    loglevel: int | str = WORKER_LOGLEVEL,
    logfile: Any = None,
    WorkController: Any = TestWorkController,  # noqa: N803  # Celery's parameter
    perform_ping_check: bool = True,
    shutdown_timeout: float = 10.0,
    **kwargs: Any,
) -> Iterator[Any]:
    setup_app_for_worker(app, loglevel, logfile)
    if perform_ping_check and PING not in app.tasks:
        raise RuntimeError(
            f"{PING} is not registered in {app!r}: import celery.contrib.testing.tasks before the "
            "app is finalized"
        )
    instance = WorkController(
        app=app,
        hostname=kwargs.pop("hostname", anon_nodename()),
        concurrency=concurrency,
        pool=pool,
        loglevel=loglevel,
        logfile=logfile,
        **{"without_mingle": True, **kwargs},
    )
    thread = threading.Thread(target=instance.start, name="celery-test-worker", daemon=True)
    thread.start()
    join_blocks = getattr(_state._task_join_will_block, "value", None)
    try:
        instance.ensure_started()
        _state._set_task_join_will_block(False)
        yield instance
    finally:
        _state._set_task_join_will_block(join_blocks)
        instance.stop()
        thread.join(shutdown_timeout)
        state.should_terminate = None
        if thread.is_alive():
            instance.terminate()
            raise RuntimeError(
                "Worker thread failed to exit within the allocated timeout. "
                "Consider raising `shutdown_timeout` if your tasks take longer to execute."
            )


def setup_app_for_worker(app: Celery, loglevel: int | str, logfile: Any) -> None:
    """Prepare the app as the ``celery worker`` command does."""
    app.finalize()
    app.set_current()
    app.set_default()
    app.log.already_setup = False
    app.log.setup(loglevel, logfile)

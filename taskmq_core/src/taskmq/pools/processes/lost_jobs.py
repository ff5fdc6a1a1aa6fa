"""Settle jobs whose child process died, and run their task's hooks in the worker.

They are user code and may take their time, so they have a thread of their own: the supervisor of
the children must not wait for them.
"""

from __future__ import annotations

import logging
import threading
from queue import SimpleQueue

from taskmq.errors import Interrupted, JobCancelled
from taskmq.execution.executor import Executor
from taskmq.pools.base import Done, internal_error_outcome
from taskmq.transport import Delivery

__all__ = ["LostJobSettler"]

logger = logging.getLogger("taskmq.pools")


class LostJobSettler:
    """Computes each lost job's outcome and passes it to ``done``, in a lazily started thread."""

    def __init__(self, executor: Executor, done: Done) -> None:
        self._executor = executor
        self._done = done
        self._requests: SimpleQueue[tuple[Delivery, Interrupted | JobCancelled, float] | None]
        self._requests = SimpleQueue()
        self._thread: threading.Thread | None = None

    def settle(self, delivery: Delivery, cause: Interrupted | JobCancelled, runtime: float) -> None:
        """Its run was ended by ``cause`` after ``runtime`` seconds."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="taskmq-lost-jobs", daemon=True)
            self._thread.start()
        self._requests.put((delivery, cause, runtime))

    def stop(self, timeout: float) -> bool:
        """Finish what there is to do; false if that takes longer than ``timeout`` seconds."""
        if self._thread is None:
            return True
        self._requests.put(None)
        self._thread.join(timeout)
        return not self._thread.is_alive()

    def _run(self) -> None:
        while (order := self._requests.get()) is not None:
            delivery, cause, runtime = order
            try:
                outcome = self._executor.conclude(delivery, cause, runtime)
            except BaseException as error:  # a hook's SystemExit is no reason to leave the others
                outcome = internal_error_outcome(delivery, error)
            self._done(outcome)

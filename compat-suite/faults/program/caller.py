"""The client side of a workload: make calls, and record their outcome in the ledger."""

from __future__ import annotations

import os
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from swap.ledger import Ledger
from swap.project.shop.events import record

from celery import current_app, signature

from .gates import POLL_INTERVAL, Gate

T = TypeVar("T")
PUBLIC_PACKAGES = ("amqp", "botocore", "builtins", "celery", "kombu", "redis")
START_TIMEOUT = 60
# Longer than a run, so that a result that never comes always counts as a hung call.
RESULT_TIMEOUT = 900


class WrongResult(ValueError):
    """`get()` returned something other than the task's value."""


def public_class(error: Exception) -> str:
    """The most specific class by which a Celery program can catch the error."""
    names = (f"{each.__module__}.{each.__name__}" for each in type(error).__mro__)
    return next(name for name in names if name.partition(".")[0] in PUBLIC_PACKAGES)


def queue_depth() -> int:
    with current_app.connection_for_read() as connection:
        name = current_app.conf.task_default_queue
        return int(connection.default_channel.queue_declare(name, passive=True).message_count)


class Caller:
    """Keys are ``WORKLOAD:CALL/STEP``: the tasks of one canvas share the part before the slash."""

    def __init__(self, workload: str) -> None:
        self._workload = workload
        self._ledger = Ledger(Path(os.environ["SHOP_LEDGER"]))
        self._calls = 0
        self._unsent: list[str] = []
        self._first_steps: set[str] = set()

    def task(self, name: str = "work", **arguments: object) -> Any:
        """A signature for the next `send`."""
        key = f"{self._workload}:{self._calls}/{len(self._unsent)}"
        self._unsent.append(key)
        return signature(name, kwargs={"key": key, **arguments}, immutable=True)

    def send(self, canvas: Any, **options: object) -> Any:
        """The result, or None if the call raised. Only then may its tasks fail to run."""
        keys, self._unsent = self._unsent, []
        result = self.call(lambda: canvas.apply_async(**options))
        if result is not None:
            for key in keys:
                record("sent", key)
            self._first_steps.update(keys[:1])
        return result

    def send_urgent(self, task: Any) -> None:
        """Send a task that has to finish before the fault ends."""
        record("urgent", task.kwargs["key"])
        self.send(task)

    def send_revoked(self, task: Any, countdown: float) -> Any:
        """Send a task and revoke it. It is not recorded as sent, because it must not run."""
        self._unsent = []
        self._calls += 1
        result = task.apply_async(countdown=countdown)
        result.revoke()
        record("revoked", task.kwargs["key"])
        return result

    def measure_prefetch(self) -> None:
        """Record how many tasks have left the queue without starting, as an autoscaler sees it."""
        depth = queue_depth()
        waiting = self._first_steps - self._ledger.keys("started")
        record("prefetched", self._workload, value=len(waiting) - depth)

    def get(self, result: Any, expected: object = "done") -> None:
        def check() -> None:
            if (value := result.get(timeout=RESULT_TIMEOUT)) != expected:
                raise WrongResult(value)

        if result is not None:
            self.call(check)

    def call(self, function: Callable[[], T]) -> T | None:
        key = f"{self._workload}:{self._calls}"
        self._calls += 1
        record("called", key)
        try:
            value = function()
        except Exception as error:
            record("raised", key, value=public_class(error))
            print(key, traceback.format_exc())
            return None
        record("returned", key)
        return value

    def wait_until_started(self) -> None:
        """Wait until a worker has begun each call so far."""
        self._wait_for_start(self._first_steps)

    def wait_until_accepted(self) -> None:
        """Wait until a worker has taken each call so far from the queue, which is FIFO."""
        key = f"marker-{self._workload}"
        signature("work", kwargs={"key": key}).apply_async(ignore_result=True)
        self._wait_for_start({key})

    def wait_until_queue_is_empty(self) -> None:
        while queue_depth():
            time.sleep(POLL_INTERVAL)

    def _wait_for_start(self, keys: set[str]) -> None:
        deadline = time.monotonic() + START_TIMEOUT
        while time.monotonic() < deadline:
            if keys <= self._ledger.keys("started") | self._ledger.keys("retried"):
                return
            time.sleep(POLL_INTERVAL)

    def note(self, kind: str) -> None:
        record(kind, self._workload)

    def ready(self) -> None:
        """The fault begins when every caller is ready."""
        self.note("ready")

    def wait_for_fault(self) -> None:
        self.ready()
        Gate.FAULT.wait()

    def wait_until_healed(self) -> None:
        Gate.HEALED.wait()

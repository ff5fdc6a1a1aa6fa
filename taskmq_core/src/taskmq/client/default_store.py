"""Warn when jobs are lost in the in-memory store of an app that names no store."""

from __future__ import annotations

import atexit
import math
import os
import time
import weakref
from contextlib import suppress

from taskmq.errors import TransportError
from taskmq.records import JobFilter
from taskmq.states import JobState
from taskmq.support.environment import variable_value
from taskmq.support.warn_once import warn_once
from taskmq.transport import Transport

__all__ = ["DefaultStoreWatch"]

GRACE = 2.0
"""Seconds after the first submit in which a program can start its own worker."""
STARTED = (JobState.RUNNING, JobState.RETRYING, JobState.SUCCEEDED, JobState.FAILED)

_watches: weakref.WeakSet[DefaultStoreWatch] = weakref.WeakSet()


class DefaultStoreWatch:
    """A program that runs its own worker on the store gets no warning."""

    def __init__(self, store: Transport) -> None:
        self._store = store
        self._check_at: float | None = None
        _watches.add(self)

    def before_submit(self) -> None:
        """Check once after the grace period, because a server may never exit normally."""
        if self._check_at is None:
            self._check_at = time.monotonic() + GRACE
        elif time.monotonic() >= self._check_at:
            self._check_at = math.inf
            self.check()

    def check(self) -> None:
        """Warn if jobs are queued, and no worker has come for any."""
        store = self._store
        with suppress(TransportError):  # the program has closed the store itself
            queued = store.find(JobFilter(states=(JobState.QUEUED,), limit=1))
            if (
                queued
                and not store.workers()
                and not store.find(JobFilter(states=STARTED, limit=1))
            ):
                warn_once("no store", "", _message(queued[0].task))


def _message(task: str) -> str:
    if variable_value(os.environ, "TASKMQ_TRANSPORT"):
        remedy = "Config(...) does not read TASKMQ_TRANSPORT: use Config.from_env(...)"
    else:
        remedy = 'Name one, such as App(Config(transport="sqlite:///jobs.db"))'
    return (
        f"no store is set, so the jobs of {task} are only in this process's memory: no other "
        f'process can run them, and they are lost at exit. {remedy}; transport="memory://" turns '
        "this warning off"
    )


@atexit.register
def _check_at_exit() -> None:
    for watch in list(_watches):
        watch.check()

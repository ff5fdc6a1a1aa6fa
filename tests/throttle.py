"""Start a system test only if the machine has room for it.

A run has more pytest workers than CPUs, because many tests wait. Others start a dozen processes,
and several of those at once leave each process a tenth of a CPU: leases run out and servers do not
boot in time. So one test for each CPU may always run, and a further one starts only while CPU time
is left over. The CPUs are busy whenever a test has to wait.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import time
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

import psutil
import pytest

BUSY_PERCENT = 90.0
SAMPLE_SECONDS = 0.5
SAMPLE_LIFETIME = 2.0
"""Seconds for which an idle sample admits tests, so that short ones do not each wait for one."""


def has_idle_cpu() -> bool:
    return psutil.cpu_percent(SAMPLE_SECONDS) < BUSY_PERCENT


class Throttle:
    """A pytest plugin. The workers of a run share ``slots`` lock files in ``folder``."""

    def __init__(
        self, folder: Path, slots: int, has_idle_cpu: Callable[[], bool] = has_idle_cpu
    ) -> None:
        self._paths = [folder / f"slot-{number}" for number in range(slots)]
        self._has_idle_cpu = has_idle_cpu
        self._admitted_until = 0.0

    @contextlib.contextmanager
    def admitted(self) -> Iterator[None]:
        """Wait for a free slot, or for idle CPU time."""
        with contextlib.ExitStack() as stack:
            files = [stack.enter_context(path.open("a")) for path in self._paths]
            while not any(_try_lock(file.fileno()) for file in files):
                if time.monotonic() < self._admitted_until:
                    break
                if self._has_idle_cpu():
                    self._admitted_until = time.monotonic() + SAMPLE_LIFETIME
            for file in files:  # a child that the test forks may outlive it
                stack.callback(fcntl.flock, file, fcntl.LOCK_UN)
            yield

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # outside the test's time limit
    def pytest_runtest_protocol(self, item: pytest.Item) -> Generator[None, object, object]:
        with self.admitted() if item.get_closest_marker("system") else contextlib.nullcontext():
            return (yield)


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def pytest_configure(config: pytest.Config) -> None:
    if hasattr(config, "workerinput"):  # a worker of pytest-xdist
        run_folder = Path(config.option.basetemp).parent
        config.pluginmanager.register(Throttle(run_folder, os.cpu_count() or 1))

"""Whole families of processes: a server, its children and theirs. Standard library only."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from pathlib import Path

STOP_TIMEOUT = 60.0


def descendants(root: int) -> list[int]:
    """The process and all below it, parents first."""
    children: dict[int, list[int]] = {}
    for pid in filter(str.isdecimal, os.listdir("/proc")):  # noqa: PTH208  # pathlib is slower
        with contextlib.suppress(OSError):
            children.setdefault(int(_stat_fields(f"/proc/{pid}/stat")[1]), []).append(int(pid))
    family = [root]
    for each in family:
        family += children.get(each, [])
    return family


def signal_family(root: int, number: signal.Signals) -> None:
    """Send a signal to the process and to all below it; those that are gone are no error.

    The root is stopped first, so that it starts nobody new meanwhile.
    """
    if number is not signal.SIGCONT:
        _send(root, signal.SIGSTOP)
    for each in descendants(root):
        _send(each, number)


def suspend(pid: int) -> None:
    """Send SIGSTOP, and wait until every thread has stopped.

    The threads run on until the one that gets the signal is scheduled. On a busy machine, a worker
    has time to take another task.
    """
    _send(pid, signal.SIGSTOP)
    deadline = time.monotonic() + STOP_TIMEOUT
    while any(map(_can_run, Path(f"/proc/{pid}/task").glob("*/stat"))):
        assert time.monotonic() < deadline, f"process {pid} did not stop"
        time.sleep(0.001)


def _can_run(stat: Path) -> bool:
    try:
        return _stat_fields(stat)[0] not in "TtZX"
    except (OSError, IndexError):  # the thread has ended
        return False


def _stat_fields(stat: Path | str) -> list[str]:
    """The fields after the name: the state, the parent's id, and so on."""
    with open(stat, "rb", 0) as file:  # noqa: PTH123
        return file.read().rpartition(b")")[2].decode().split()


def _send(pid: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)

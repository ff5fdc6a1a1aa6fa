"""All processes of a container.

Each inherits a variable of its environment, which the kernel keeps for as long as the process
lives: children that outlive their parent are found as well, and programs that were started in the
container from outside.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from pathlib import Path

VARIABLE = "COMPAT_STANDIN"
POLL_SECONDS = 0.01
EXEC_SECONDS = 1.0
"""How long to wait for a process that is in ``exec``."""
VIRTUAL_SIZE, START_CODE, ENVIRONMENT_START, ENVIRONMENT_END = 20, 23, 47, 48
"""Positions in ``/proc/PID/stat``, counted from the state."""


def members(name: str) -> list[int]:
    """The ids of the living processes of the container of this name."""
    wanted = f"{VARIABLE}={name}".encode()
    found = []
    for path in Path("/proc").glob("[0-9]*/environ"):
        with contextlib.suppress(OSError):
            if wanted in _environment(path).split(b"\0"):
                found.append(int(path.parent.name))
    return found


def _environment(path: Path) -> bytes:
    """Read ``/proc/PID/environ``, which reads as empty while the process is in ``exec``."""
    deadline = time.monotonic() + EXEC_SECONDS
    while not (data := path.read_bytes()) and _may_have_environment(path.parent):
        if time.monotonic() > deadline:
            break
        time.sleep(POLL_SECONDS)
    return data


def _may_have_environment(process: Path) -> bool:
    """Whether a process has one, or is in ``exec``: it has memory, but no start of its code yet."""
    fields = (process / "stat").read_text(errors="replace").rpartition(")")[2].split()
    is_in_exec = int(fields[VIRTUAL_SIZE]) > 0 and int(fields[START_CODE]) == 0
    return is_in_exec or int(fields[ENVIRONMENT_END]) > int(fields[ENVIRONMENT_START])


def send(name: str, number: signal.Signals) -> None:
    """Send a signal to every process of the container."""
    for pid in members(name):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def freeze(name: str, seconds: float = 10.0) -> None:
    """Stop every process of the container, and those that they start meanwhile."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        send(name, signal.SIGSTOP)
        if all(is_stopped(pid) for pid in members(name)):
            return
        time.sleep(POLL_SECONDS)


def is_stopped(pid: int) -> bool:
    """Whether it is stopped, or gone."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(errors="replace")
    except OSError:
        return True
    return stat.rpartition(")")[2].split()[0] in "TZX"


def end(name: str, seconds: float = 10.0) -> None:
    """Kill every process of the container, and those that they start meanwhile."""
    deadline = time.monotonic() + seconds
    while members(name) and time.monotonic() < deadline:
        send(name, signal.SIGKILL)
        time.sleep(POLL_SECONDS)

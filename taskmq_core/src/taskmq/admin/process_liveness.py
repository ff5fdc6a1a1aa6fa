"""Detect whether a local process has exited, with no false positives.

A process id is not enough: ids are reused, and mean different processes in different containers. So
a process is identified by its host's boot id, its namespaces and its start time, all read from
Linux's ``/proc``. Without such a mark, a process is never considered dead.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import NamedTuple

from taskmq.records import ProcessMark, WorkerRecord

__all__ = ["has_ended", "has_exited_here", "is_local", "mark_of_this_process"]

PROC = Path("/proc")
NAMESPACES = ("pid", "time")
"""Process ids are relative to the pid namespace, and start times to the time namespace."""
# Positions in /proc/PID/stat, counted from the field after the command name.
STATE, THREADS, START_TIME = 0, 17, 19
ZOMBIE_OR_DEAD = "ZX"


class _Stat(NamedTuple):
    state: str
    threads: int
    started: int


def mark_of_this_process() -> ProcessMark | None:
    """This process's mark, or ``None`` if ``/proc`` is missing or from another namespace."""
    try:
        if (PROC / "self").readlink() != Path(str(os.getpid())):
            return None  # /proc belongs to another pid namespace
        boot = (PROC / "sys/kernel/random/boot_id").read_text().strip()
        namespaces = " ".join(map(_namespace, NAMESPACES))
    except OSError:
        return None
    stat = _stat(os.getpid())
    if stat is None:
        return None
    return ProcessMark(boot=boot, namespaces=namespaces, started=stat.started)


def has_ended(pid: int, mark: ProcessMark) -> bool:
    """Whether the process ``pid`` with ``mark`` has certainly exited. The mark must come from the
    same host and namespaces as this process.

    A zombie process has exited. A stopped process has not.
    """
    if pid <= 0:
        return False
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    except PermissionError:
        pass  # it exists but belongs to another user, and /proc may hide it
    stat = _stat(pid)
    if stat is None:
        return False
    # The main thread can be a zombie while other threads still run.
    has_exited = stat.state in ZOMBIE_OR_DEAD and stat.threads <= 1
    return has_exited or stat.started != mark.started


def is_local(worker: WorkerRecord) -> bool:
    """Whether this process can see the worker's process."""
    here, there = worker.process and mark_of_this_process(), worker.process
    return bool(here and there and (here.boot, here.namespaces) == (there.boot, there.namespaces))


def has_exited_here(worker: WorkerRecord) -> bool:
    """Whether the worker is local, and its process has exited."""
    return worker.process is not None and is_local(worker) and has_ended(worker.pid, worker.process)


def _namespace(name: str) -> str:
    try:
        return str((PROC / "self/ns" / name).readlink())
    except FileNotFoundError:  # the kernel has no such namespaces
        if name == "pid":
            raise
        return ""


def _stat(pid: int) -> _Stat | None:
    """Some fields of proc_pid_stat(5)."""
    try:
        text = (PROC / str(pid) / "stat").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    # The second field is the program's name, in parentheses, and may contain anything.
    fields = text.rpartition(")")[2].split()
    return _Stat(state=fields[STATE], threads=int(fields[THREADS]), started=int(fields[START_TIME]))

"""Kill a process when its parent exits (Linux only)."""

from __future__ import annotations

import ctypes
import os
import signal
import sys

__all__ = ["die_with_parent"]

PR_SET_PDEATHSIG = 1


def die_with_parent(parent: int, number: int | None = None) -> None:
    """Let the kernel send this process a signal (SIGKILL by default) when ``parent`` is gone.

    Linux only. On every platform a closed pipe also signals the parent's exit, but Python must run
    to notice it, which it cannot while a task is in native code.
    """
    if sys.platform != "linux":
        return
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, number or signal.SIGKILL, 0, 0, 0)
    if os.getppid() != parent:  # the parent exited before the prctl call
        os._exit(1)

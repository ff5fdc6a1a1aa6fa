"""Check whether a process is running on Windows, where ``os.kill`` cannot."""

from __future__ import annotations

import ctypes
import sys

SYNCHRONIZE = 0x100000
WAIT_TIMEOUT = 0x102

if sys.platform == "win32":

    def is_running(pid: int) -> bool:
        """False also for a process that this user may not access."""
        kernel = ctypes.WinDLL("kernel32")
        kernel.OpenProcess.restype = ctypes.c_void_p
        handle = ctypes.c_void_p(kernel.OpenProcess(SYNCHRONIZE, False, pid))
        if not handle:
            return False
        try:
            return kernel.WaitForSingleObject(handle, 0) == WAIT_TIMEOUT
        finally:
            kernel.CloseHandle(handle)

"""Receive signals together with their senders, through Linux's ``signalfd``."""

from __future__ import annotations

import ctypes
import os
import signal
import struct
import sys
from collections.abc import Collection

__all__ = ["open_signal_fd", "read_signals"]

SIGNAL_INFO = struct.Struct("=I8xI112x")
"""``signalfd_siginfo``: the signal's number and the sender's process id."""
SIGSET_BYTES = 128


def open_signal_fd(numbers: Collection[int]) -> int | None:
    """Block these signals and return a descriptor to read them from; ``None`` if unsupported."""
    if sys.platform != "linux":
        return None
    libc, mask = ctypes.CDLL(None), ctypes.create_string_buffer(SIGSET_BYTES)
    for number in numbers:
        libc.sigaddset(mask, int(number))
    descriptor: int = libc.signalfd(-1, mask, os.O_CLOEXEC)
    if descriptor < 0:
        return None
    signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
    return descriptor


def read_signals(descriptor: int) -> list[tuple[int, int]]:
    """The pending signals, each with its sender. Blocks if there are none."""
    return list(SIGNAL_INFO.iter_unpack(os.read(descriptor, 16 * SIGNAL_INFO.size)))

"""TCP ports for test servers. Each process takes them from a range of its own."""

from __future__ import annotations

import contextlib
import itertools
import random
import socket
import threading
from collections.abc import Iterator
from functools import cache

HOST = "127.0.0.1"
# Below the ports that the kernel gives to outgoing connections: a port that is free again while its
# server restarts stays free.
PORTS = range(12000, 32000)
RANGE_SIZE = 625

_lock = threading.Lock()


def is_free(port: int) -> bool:
    """Whether a server could listen on this port now."""
    with socket.socket() as candidate:
        candidate.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            candidate.bind((HOST, port))
        except OSError:
            return False
    return True


def free_port() -> int:
    """The next port of this process's range that nobody listens on. Raises `OSError`."""
    with _lock:
        for port in itertools.islice(_own_ports(), RANGE_SIZE):
            if is_free(port):
                return port
    raise OSError(f"all {RANGE_SIZE} test ports of this process are in use")


@cache
def _own_ports() -> Iterator[int]:
    """Reserve a range by binding its first port. The kernel frees that when the process ends."""
    starts = PORTS[::RANGE_SIZE]
    for start in random.sample(starts, len(starts)):
        with socket.socket() as reservation, contextlib.suppress(OSError):
            reservation.bind((HOST, start))
            reservation.detach()
            return itertools.cycle(range(start + 1, start + RANGE_SIZE))
    raise OSError(f"all {len(starts)} ranges of test ports are taken: run fewer test processes")

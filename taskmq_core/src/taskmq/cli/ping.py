"""``taskmq ping``: whether any worker is alive, according to the store."""

from __future__ import annotations

import argparse
import socket
import time

from .app_loading import open_store
from .exits import CommandFailed, Exit
from .output import Printer

__all__ = ["ping"]

POLL_INTERVAL = 0.25


def ping(arguments: argparse.Namespace) -> int:
    """List the live workers. Wait up to ``--timeout`` for the first, then fail."""
    app = open_store(arguments)
    host = socket.gethostname() if arguments.local else None
    deadline = time.monotonic() + arguments.timeout
    while not (workers := [each for each in app.workers() if host in (None, each.host)]):
        if time.monotonic() >= deadline:
            raise CommandFailed("no worker is alive" + ("" if host is None else f" on {host}"))
        time.sleep(POLL_INTERVAL)
    for each in workers:
        Printer().line(f"{each.id}: OK, pong")
    return Exit.OK

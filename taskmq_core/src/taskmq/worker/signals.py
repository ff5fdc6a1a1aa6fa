"""Stop a worker on SIGTERM and SIGINT."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from .runner import Worker

__all__ = ["handle_signals"]


@contextmanager
def handle_signals(worker: Worker) -> Iterator[None]:
    """Stop the worker on SIGTERM or SIGINT: gracefully at first, immediately on a second signal.

    Use it only in the main thread, where Python runs signal handlers. The handler sets a flag and
    wakes the worker's loop, which does the rest. The previous handlers are restored on exit.

    >>> with handle_signals(worker):
    ...     report = worker.run()
    """

    def on_signal(number: int, frame: FrameType | None) -> None:
        if worker.stopping:
            worker.stop_now()
        else:
            worker.stop()

    previous = {
        number: signal.signal(number, on_signal) for number in (signal.SIGTERM, signal.SIGINT)
    }
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)

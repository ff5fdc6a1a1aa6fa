"""``worker.hub``: the one thread that runs an application's callbacks.

Celery calls timers, remote commands, consumer steps and request hooks in its main thread, so they
never overlap and see the program's context variables. Here the engine has the main thread.
"""

from __future__ import annotations

import os
import socket
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent import futures
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from kombu.asynchronous import Hub, get_event_loop, set_event_loop
from kombu.asynchronous.timer import Timer
from vine import Thenable, promise

from celery._bridge.supervision import SupervisedThread
from celery.utils.log import get_logger
from celery.utils.shutdown_requests import shutdown_on_exit

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("PATIENCE", "EventLoop", "LoopTimer", "call_on", "on_hub")

logger = get_logger("celery.worker.components")

T = TypeVar("T")

TICK = 1.0
"""The longest that an idle loop sleeps, in seconds."""
PATIENCE = 10.0
"""Seconds that the engine's threads and a shutdown wait for a callback that blocks the loop."""
CHECK_INTERVAL = 0.25

_loops: dict[tuple[int, str], EventLoop] = {}
"""The loops of the running workers, by the app's id and the hostname."""


class LoopTimer(Timer):
    """The timer of an `EventLoop`. Any thread may add entries."""

    def __init__(self) -> None:
        super().__init__(max_interval=TICK)  # type: ignore[no-untyped-call]  # kombu is untyped
        self.wake: Callable[[], object] = lambda: None
        self._is_stopped = False

    def enter_at(self, entry: Any, *args: Any, **kwargs: Any) -> Any:
        if not self._is_stopped:
            entry = super().enter_at(entry, *args, **kwargs)  # type: ignore[no-untyped-call]
            self.wake()
        return entry

    def stop(self) -> None:
        """Drop all entries, present and future. A running one continues."""
        self._is_stopped = True
        self.clear()  # type: ignore[no-untyped-call]  # kombu is untyped


class EventLoop(Hub):
    """Kombu's hub in a thread. An exception from a callback is logged, and the loop continues.

    From `open` to `start` the worker's own thread takes its place, and calls from other threads
    wait. After `close`, each call runs in its caller's thread.
    """

    def __init__(self, timer: LoopTimer, app: Celery, hostname: str) -> None:
        super().__init__(timer)  # type: ignore[no-untyped-call]  # kombu is untyped
        timer.wake = self._wake
        self.on_start: Callable[[], object] = lambda: None
        """Called first in the loop's thread."""
        self._app, self._key = app, (id(app), hostname)
        self._calls: deque[Callable[[], object]] = deque()
        self._context = copy_context()
        self._thread: threading.Thread | None = None
        self._owner: tuple[int, int] | None = None
        """The process and the thread that run the callbacks now."""
        self._wakeup_writer: socket.socket | None = None
        self._turned_at: float | None = None

    # -- lifecycle ---------------------------------------------------------------------------

    def open(self) -> None:
        """Begin to accept calls. It starts no thread, so the pool can still fork."""
        self._wakeup_reader, self._wakeup_writer = ends = socket.socketpair()
        for end in ends:
            end.setblocking(False)
        self.add_reader(self._wakeup_reader, self._run_calls)  # type: ignore[no-untyped-call]
        self._owner = _this_thread()
        _loops[self._key] = self
        set_event_loop(self)
        self._wake()

    def start(self) -> None:
        """Start the thread, in a copy of the caller's context."""
        self._context, self._owner = copy_context(), (os.getpid(), 0)
        self._thread = SupervisedThread(self._context.run, "celery-hub", (self._run,))
        self._thread.start()

    def wait_for_callback(self, timeout: float | None) -> None:
        """Wait for the callback that runs now, and for the calls posted so far."""
        if self._thread is not None and self._is_foreign():
            is_reached = threading.Event()
            self._post(is_reached.set)
            is_reached.wait(None if timeout is None else timeout - self.blocked_for())

    def close(self, *args: object) -> None:
        """Stop the loop, and wait up to `PATIENCE` for a running callback."""
        if _loops.get(self._key) is self:
            del _loops[self._key]
        if get_event_loop() is self:
            set_event_loop(None)
        was_open, self._owner = self._owner is not None, None
        if not was_open:
            return
        if self._thread is None:
            self._release()
            return
        self._wake()
        self._thread.join(max(TICK, PATIENCE - self.blocked_for()))
        if self._thread.is_alive():
            logger.warning("A callback did not finish in %g s; continuing without it", PATIENCE)

    def blocked_for(self) -> float:
        """Seconds for which a callback has kept the loop from turning, give or take `TICK`."""
        at = self._turned_at
        return 0.0 if at is None else max(0.0, time.monotonic() - at - TICK)

    @property
    def waiting_calls(self) -> int:
        """The number of posted calls that have not begun."""
        return len(self._calls)

    # -- calls -------------------------------------------------------------------------------

    def call_soon(self, callback: Any, *args: Any) -> Any:
        """Post a call. Calls run in order. Thread-safe."""
        call = callback if isinstance(callback, Thenable) else promise(callback, args)
        if self._owner is None and self._wakeup_writer is not None:
            call()
        else:
            self._post(call)
        return call

    def run(self, function: Callable[[], T], patience: float | None = None) -> T:
        """Call a function in the loop's thread, and return its result or raise its error.

        If another callback blocks the loop for ``patience`` seconds, call it in this thread.
        """
        if not self._is_foreign():
            return function()
        future: futures.Future[T] = futures.Future()
        if not self._has_given_up(patience):
            self._post(partial(_resolve, future, function))
        while not (self._has_given_up(patience) and future.cancel()):
            with suppress(futures.TimeoutError):
                future.exception(CHECK_INTERVAL)
            if future.done():
                return future.result()
        return self._context.copy().run(function)

    def _has_given_up(self, patience: float | None) -> bool:
        return self._owner is None or (patience is not None and self.blocked_for() > patience)

    def _is_foreign(self) -> bool:
        """Whether another thread of this process runs the callbacks."""
        owner = self._owner
        return owner is not None and owner[0] == os.getpid() and owner != _this_thread()

    def _post(self, call: Callable[[], object]) -> None:
        self._calls.append(call)
        self._wake()

    def _wake(self) -> None:
        if self._wakeup_writer is not None:
            with suppress(OSError):  # a wake-up is pending, or the loop has ended
                self._wakeup_writer.send(b".")

    # -- the thread --------------------------------------------------------------------------

    def _run(self) -> None:
        self._app.set_current()
        if self._owner is not None:
            self._owner = _this_thread()
        try:
            self.on_start()
            self._run_calls()
            while self._owner is not None:
                self._turn(self.run_once)
        finally:
            self._owner = None
            self._release()

    def _run_calls(self) -> None:
        with suppress(BlockingIOError):
            self._wakeup_reader.recv(65536)
        for _ in range(len(self._calls)):  # later ones must not starve timers and sockets
            self._turn(self._calls.popleft())

    def _turn(self, call: Callable[[], object]) -> None:
        self._turned_at = time.monotonic()
        try:
            with shutdown_on_exit():
                call()
        except Exception:
            logger.exception("A callback of the event loop failed")

    def _release(self) -> None:
        self._run_calls()
        super().close()  # type: ignore[no-untyped-call]  # kombu is untyped
        self._wakeup_reader.close()
        if self._wakeup_writer is not None:
            self._wakeup_writer.close()
        self._turned_at = None


def call_on(hub: object, function: Callable[[], T], patience: float | None = None) -> T:
    """`EventLoop.run`, or a plain call in a worker without a hub."""
    return hub.run(function, patience) if isinstance(hub, EventLoop) else function()


def on_hub(app: Celery, hostname: str, function: Callable[[], T]) -> T:
    """Call a function on a worker's hub, if it has one, for one of the engine's threads.

    The function sees the caller's context variables too, such as the job that it reports.
    """
    loop = _loops.get((id(app), hostname))
    if loop is None:
        return function()
    caller = copy_context()
    return loop.run(lambda: copy_context().run(_call_with, caller, function), PATIENCE)


def _call_with(variables: Context, function: Callable[[], T]) -> T:
    for variable, value in variables.items():
        variable.set(value)
    return function()


def _resolve(future: futures.Future[T], function: Callable[[], T]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(function())
        except BaseException as error:  # the caller raises it
            future.set_exception(error)


def _this_thread() -> tuple[int, int]:
    return os.getpid(), threading.get_ident()

"""The base class of pools, and their interface for direct use.

The engine runs tasks in its own pool. It takes only the type and size from the worker's pool, which
is notified when the worker starts and stops. Applications submit direct calls, such as
`Request.execute_using_pool`, to `BasePool.apply_async`.
"""

from __future__ import annotations

import logging
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, ClassVar

from billiard.einfo import ExceptionInfo
from billiard.exceptions import WorkerLostError

from celery.exceptions import WorkerShutdown, WorkerTerminate, reraise
from celery.utils.log import get_logger
from celery.utils.saferepr import saferepr
from celery.utils.timer2 import Timer
from taskmq.base import late_binding
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.base.late_binding import monotonic

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("BasePool", "apply_target")

logger = get_logger("celery.pool")


DeferredCallbacks = list[tuple[Callable[[], Any], Callable[[str], Any]]]


class _Accepting(threading.local):
    """The callbacks that this thread defers until the call being accepted has ended."""

    waiting: DeferredCallbacks | None = None


_accepting = _Accepting()


def defer_until_call_ends(done: Callable[[], Any], lost: Callable[[str], Any]) -> bool:
    """Inside `accepting`, defer ``done`` until the call ends; ``lost`` gets the reason if its
    process dies first. Returns False outside `accepting`."""
    if _accepting.waiting is None:
        return False
    _accepting.waiting.append((done, lost))
    return True


@contextmanager
def accepting() -> Iterator[DeferredCallbacks]:
    """Collect the callbacks deferred during ``accept_callback``. The caller must run them."""
    waiting: DeferredCallbacks = []
    _accepting.waiting = waiting
    try:
        yield waiting
    finally:
        _accepting.waiting = None


def apply_target(
    target: Callable[..., Any],
    args: Any = (),
    kwargs: Any = None,
    callback: Callable[[Any], Any] | None = None,
    accept_callback: Callable[[int, float], Any] | None = None,
    pid: int | None = None,
    getpid: Callable[[], int] = late_binding.getpid,
    propagate: Any = (),
    monotonic: Callable[[], float] = monotonic,
    **_: Any,
) -> None:
    """Call a function in the current thread.

    ``accept_callback`` is called first with the pid and time, and ``callback`` afterwards with the
    return value. ``Exception`` subclasses, worker shutdowns and the types in ``propagate`` are
    raised. Any other ``BaseException`` reaches ``callback`` as the ``ExceptionInfo`` of a
    `WorkerLostError`.
    """
    with accepting() as waiting:
        if accept_callback:
            accept_callback(pid or getpid(), monotonic())
    try:
        returned = target(*args, **(kwargs or {}))
    except (Exception, WorkerShutdown, WorkerTerminate) as error:
        if isinstance(error, Exception):
            _call_done(waiting)
        raise
    except propagate:
        raise
    except BaseException as error:
        try:
            reraise(WorkerLostError, WorkerLostError(repr(error)), sys.exc_info()[2])
        except WorkerLostError:
            returned = ExceptionInfo()
    if callback:
        callback(returned)
    _call_done(waiting)


def _call_done(waiting: DeferredCallbacks) -> None:
    for done, _ in waiting:
        done()


class BasePool:
    """A pool type, which names the engine pool that runs its tasks.

    Subclasses implement direct calls in `on_apply`, and may override ``on_start``, ``on_stop``,
    ``on_terminate`` and ``on_close``. A worker starts its pool before the first task and stops it
    after the last.
    """

    RUN, CLOSE, TERMINATE = 0x1, 0x2, 0x3

    Timer: Any = Timer
    name: ClassVar[str] = ""
    engine_pool: ClassVar[str] = "threads"
    is_green: bool = False
    signal_safe: bool = True
    uses_semaphore: bool = False
    task_join_will_block: bool = True
    body_can_be_buffer: bool = False
    own_process: ClassVar[bool] = False
    """Whether tasks run in the worker's process, which then sends the ``worker_process_*``
    signals."""

    _state: int | None = None
    _pool: Any = None
    _does_debug = True
    _resize: Callable[[int], Any] | None = None
    """Set by the worker: adds or removes slots."""
    _child_pids: Callable[[], Iterable[int]] | None = None
    """Set by the worker: lists the processes that run its tasks."""
    _waiting: Callable[[], int] | None = None
    """Set by the worker: counts the tasks waiting in its queues."""
    _is_suspended: Callable[[], bool] | None = None
    """Set by the worker: whether the pool is scaled to zero."""

    def __init__(
        self,
        limit: int | None = None,
        putlocks: bool = True,
        forking_enable: bool = True,
        callbacks_propagate: Any = (),
        app: Celery | None = None,
        **options: Any,
    ) -> None:
        self.limit = limit
        self.putlocks = putlocks
        self.forking_enable = forking_enable
        self.callbacks_propagate = callbacks_propagate
        self.app = app
        self.options = options
        self._does_debug = logger.isEnabledFor(logging.DEBUG)

    # -- for subclasses ----------------------------------------------------------------------

    def on_start(self) -> None:
        """Called when the pool starts."""

    def did_start_ok(self) -> bool:
        """Whether `on_start` succeeded."""
        return True

    def flush(self) -> None:
        """Flush pending work."""

    def on_stop(self) -> None:
        """Called on a warm shutdown."""

    def on_terminate(self) -> None:
        """Called on a cold shutdown."""

    def on_close(self) -> None:
        """Called when the pool stops accepting calls."""

    def on_apply(self, *args: Any, **kwargs: Any) -> Any:
        """Run a call; the arguments are those of `apply_target`. The default does nothing."""

    def prepare_calls(self) -> None:
        """Prepare for direct calls. Called before the worker starts any threads."""

    def on_soft_timeout(self, job: Any) -> None:
        """Called when a call exceeds its soft time limit."""

    def on_hard_timeout(self, job: Any) -> None:
        """Called when a call exceeds its hard time limit."""

    def maintain_pool(self, *args: Any, **kwargs: Any) -> None:
        """Replace dead workers. Does nothing here, because the engine maintains its own pool."""

    def register_with_event_loop(self, loop: Any) -> None:
        """Called before the worker's event loop starts, if it has one."""

    def terminate_job(self, pid: int, signal: Any = None) -> None:
        """Terminate the call in a process. Raises ``NotImplementedError`` if unsupported."""
        raise NotImplementedError(f"{type(self).__name__} cannot terminate a running call")

    def restart(self) -> None:
        """Restart the pool. Raises ``NotImplementedError`` if unsupported."""
        raise NotImplementedError(f"{type(self).__name__} cannot be restarted")

    # -- lifecycle ---------------------------------------------------------------------------

    def start(self) -> None:
        self.on_start()
        self._state = self.RUN

    def stop(self) -> None:
        self.on_stop()
        self._state = self.TERMINATE

    def terminate(self) -> None:
        self._state = self.TERMINATE
        self.on_terminate()

    def close(self) -> None:
        self._state = self.CLOSE
        self.on_close()

    @property
    def active(self) -> bool:
        """Whether it was started and not stopped."""
        return self._state == self.RUN

    # -- calls and sizing --------------------------------------------------------------------

    def apply_async(
        self, target: Callable[..., Any], args: Any = None, kwargs: Any = None, **options: Any
    ) -> Any:
        """Submit a call, and return the result of `on_apply`."""
        if self._does_debug:
            logger.debug(
                "TaskPool: Apply %s (args:%s kwargs:%s)", target, saferepr(args), saferepr(kwargs)
            )
        return self.on_apply(
            target,
            args or [],
            kwargs or {},
            waitforslot=self.putlocks,
            callbacks_propagate=self.callbacks_propagate,
            **options,
        )

    def grow(self, n: int = 1) -> None:
        """Add ``n`` slots. Raises ``ValueError`` if the size is fixed or the pool has no running
        worker."""
        self._resize_by(n)

    def shrink(self, n: int = 1) -> None:
        """Remove ``n`` slots after their tasks finish. Raises like `grow`."""
        self._resize_by(-n)

    def _resize_by(self, by: int) -> None:
        if self._resize is None:
            raise ValueError(f"{type(self).__name__} belongs to no worker, so it cannot be resized")
        self._resize(by)

    def backlog(self) -> int:
        """How many tasks its worker holds, or could take from its queues."""
        return 0 if self._waiting is None else self._waiting()

    @property
    def num_processes(self) -> int | None:
        """How many tasks run at once."""
        return 0 if self._is_suspended is not None and self._is_suspended() else self.limit

    def _get_info(self) -> dict[str, Any]:
        return {
            "implementation": f"{type(self).__module__}:{type(self).__name__}",
            "max-concurrency": self.limit,
        }

    @property
    def info(self) -> dict[str, Any]:
        """The pool's section of the worker's statistics."""
        return self._get_info()


def process_sender(app: Any, hostname: str | None) -> str | None:
    """The sender of ``worker_process_init`` and ``worker_process_shutdown``."""
    return None if app and follows_5_6(app.conf, Choice.SIGNAL_ARGUMENTS) else hostname

"""Resize the pool with the load (``--autoscale``).

Once a second, `Autoscaler` compares the number of tasks that need a slot with the pool size. It
grows the pool immediately, and shrinks it after a period of low demand. Set ``worker_autoscaler``
to use a subclass:

>>> class Careful(Autoscaler):
...     def scale_up(self, n):
...         return super().scale_up(1)
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from functools import partial
from typing import Any

from celery import bootsteps
from celery._bridge.bounded_waits import call_or_abandon
from celery.utils.log import get_logger
from celery.utils.threads import bgThread
from taskmq.base.late_binding import monotonic, sleep

from . import state
from .components import Pool

__all__ = ("Autoscaler", "WorkerComponent")

logger = get_logger(__name__)
debug, info, error = logger.debug, logger.info, logger.error

STOP_TIMEOUT = 5.0
CHECK_INTERVAL = 1.0
AUTOSCALE_KEEPALIVE = float(os.environ.get("AUTOSCALE_KEEPALIVE", 30))
"""Seconds to wait after the last peak in demand before shrinking the pool."""


class WorkerComponent(bootsteps.StartStopStep):
    """Starts and stops the autoscaler, if autoscaling is on."""

    label = "Autoscaler"
    conditional = True
    requires = (Pool,)
    is_started = False
    """Whether the autoscaler's thread runs. With a hub it needs none."""
    _check: Any = None

    def __init__(self, w: Any, **kwargs: Any) -> None:
        super().__init__(w, **kwargs)
        self.enabled = bool(w.autoscale)
        w.autoscaler = None

    def create(self, w: Any) -> Any:
        w.autoscaler = self.instantiate(
            w.autoscaler_cls, w.pool, w.max_concurrency, w.min_concurrency, worker=w
        )
        return w.autoscaler

    def start(self, parent: Any) -> Any:
        if isinstance(self.obj, Autoscaler) and self.obj.min_concurrency == 0:
            self.obj._last_scale_up = monotonic()  # the worker has started with one child
        if parent.use_eventloop:  # the backlog can grow while no task arrives
            self._check = parent.hub.call_repeatedly(CHECK_INTERVAL, self.obj.maybe_scale)
            return
        callback = getattr(self.obj, "on_task_received", None)
        if callback is not None:
            parent.consumer.on_task_message.add(callback)
        self.is_started = True
        self.obj.start()

    def close(self, parent: Any) -> None:
        if self._check is not None:
            self._check.cancel()

    def stop(self, parent: Any) -> Any:
        if self.is_started:
            call_or_abandon(partial(super().stop, parent), STOP_TIMEOUT, "stopping the autoscaler")

    def terminate(self, parent: Any) -> Any:
        return super().terminate(parent) if self.is_started else None

    def register_with_event_loop(self, w: Any, hub: Any) -> None:
        """Call `Autoscaler.maybe_scale` for each received task, and every `Autoscaler.keepalive`
        seconds."""
        w.consumer.on_task_message.add(w.autoscaler.maybe_scale)
        hub.call_repeatedly(w.autoscaler.keepalive, w.autoscaler.maybe_scale)

    def info(self, w: Any) -> dict[str, Any]:
        return {"autoscaler": w.autoscaler.info()}


class Autoscaler(bgThread):
    """Keeps ``pool`` between ``min_concurrency`` and ``max_concurrency`` slots.

    The pool shrinks only ``keepalive`` seconds after the last peak in demand. Subclasses override
    `scale_up`, `scale_down` or `qty`. It runs on the hub, or in green pools as a thread of `body`.
    """

    def __init__(
        self,
        pool: Any,
        max_concurrency: int,
        min_concurrency: int = 0,
        worker: Any = None,
        keepalive: float = AUTOSCALE_KEEPALIVE,
        mutex: Any = None,
    ) -> None:
        super().__init__()
        self.worker, self.pool = worker, pool
        self.min_concurrency, self.max_concurrency = min_concurrency, max_concurrency
        self.keepalive = keepalive
        self.mutex = threading.Lock() if mutex is None else mutex
        self._last_scale_up: float | None = None

    def body(self) -> None:
        """Check the pool size, then sleep for a second."""
        with self.mutex:
            self.maybe_scale()
        sleep(CHECK_INTERVAL)

    def on_task_received(self, req: Any) -> None:
        """Postpone shrinking if all slots are in demand."""
        if self.qty >= self.processes:
            self._last_scale_up = monotonic()

    def maybe_scale(self, req: Any = None) -> None:
        """Match the pool size to the demand, within the bounds."""
        if req is not None:
            self.on_task_received(req)
        self._maybe_scale(req)

    def _maybe_scale(self, req: Any = None) -> bool:
        """Returns whether the size should change. Custom autoscalers override this."""
        slots, demand = self.processes, self.qty
        if demand >= slots >= self.max_concurrency:
            self._last_scale_up = monotonic()
        grow_to, shrink_to = min(demand, self.max_concurrency), max(demand, self.min_concurrency)
        if grow_to > slots:
            self.scale_up(grow_to - slots)
        elif shrink_to < slots:
            self.scale_down(slots - shrink_to)
        return bool(grow_to > slots or shrink_to < slots)

    def update(self, max: int | None = None, min: int | None = None) -> tuple[int, int]:
        """Apply new bounds immediately, and return them as ``(max, min)``."""
        with self.mutex:
            if max is not None:
                self.max_concurrency = max
                if self.processes > max:
                    self._shrink(self.processes - max)
            if min is not None:
                self.min_concurrency = min
                if self.processes < min:
                    self._grow(min - self.processes)
            return self.max_concurrency, self.min_concurrency

    def scale_up(self, n: int) -> Any:
        """Add ``n`` slots."""
        self._last_scale_up = monotonic()
        return self._grow(n)

    def scale_down(self, n: int) -> Any:
        """Remove ``n`` slots, if demand has been low for `keepalive` seconds."""
        if self._last_scale_up and monotonic() - self._last_scale_up > self.keepalive:
            return self._shrink(n)
        return None

    def _grow(self, n: int) -> None:
        info("Scaling up %s processes.", n)
        self._try_resize(self.pool.grow, n)

    def _shrink(self, n: int) -> None:
        info("Scaling down %s processes.", n)
        self._try_resize(self.pool.shrink, n)

    def _try_resize(self, resize: Callable[[int], Any], n: int) -> None:
        """Resize the pool. A failure is logged and does not stop the worker."""
        try:
            resize(n)
        except ValueError as exc:
            debug("Autoscaler: the pool size is unchanged: %s", exc)
        except Exception as exc:
            error("Autoscaler: cannot resize the pool: %r", exc, exc_info=True)

    def info(self) -> dict[str, int]:
        """The autoscaler's section of the worker's statistics."""
        return {
            "max": self.max_concurrency,
            "min": self.min_concurrency,
            "current": self.processes,
            "qty": self.qty,
        }

    @property
    def qty(self) -> int:
        """The number of tasks that need a slot: reserved by the worker, or waiting in its
        queues."""
        waiting: int = self.pool.backlog()
        return len(state.added_to(state.reserved_requests)) + waiting

    @property
    def processes(self) -> int:
        """The current pool size."""
        slots: int = self.pool.num_processes
        return slots

"""The worker's bootsteps. Custom steps can require them: ``celery.worker.components:Pool``.

They create, start and stop the timer, the event loop, the pool, embedded beat, the state file and
the consumer.
"""

from __future__ import annotations

from typing import Any

from celery import bootsteps
from celery.utils.log import get_logger

from .eventloop import EventLoop, LoopTimer

__all__ = ("Beat", "Consumer", "Hub", "Pool", "StateDB", "Timer")

logger = get_logger("celery.worker.components")


class Timer(bootsteps.Step):
    """Creates ``worker.timer``, which runs delayed and repeated calls on the hub. Without a hub it
    has a thread, which starts on first use."""

    def create(self, w: Any) -> None:
        if w.use_eventloop is True:
            w.timer = LoopTimer()
            return
        w.timer = self.instantiate(
            w.timer_cls,
            max_interval=w.timer_precision,
            on_error=self.on_timer_error,
            on_tick=self.on_timer_tick,
        )

    def on_timer_error(self, exc: Exception) -> None:
        """Log an exception from a timer callback. The timer keeps running."""
        logger.error("Timer error: %r", exc, exc_info=exc)

    def on_timer_tick(self, delay: float) -> None:
        """Log the time until the next timer entry is due."""
        logger.debug("Timer wake-up! Next ETA %s secs.", delay)


class Hub(bootsteps.StartStopStep):
    """Creates ``worker.hub``, the event loop for the application's callbacks, except in green
    pools. As in Celery, it turns only once the worker is ready."""

    requires = (Timer,)

    def __init__(self, w: Any, **kwargs: Any) -> None:
        super().__init__(w, **kwargs)
        w.hub = None

    def include_if(self, w: Any) -> bool:
        return bool(w.use_eventloop)

    def create(self, w: Any) -> Any:
        w.hub = EventLoop(w.timer, w.app, w.hostname)
        return w.hub

    def start(self, parent: Any) -> None:
        parent.hub.open()

    def stop(self, parent: Any) -> None:
        parent.stop_timer()
        parent.hub.close()

    terminate = stop


class Pool(bootsteps.StartStopStep):
    """Creates ``worker.pool`` for the application's direct calls, and starts the engine's pool of
    the same type and size, which runs the tasks. Later steps start after the fork, and are stopped
    before a warm shutdown waits for the running tasks."""

    requires = (Hub,)
    _waits_for_broker = True

    def __init__(self, w: Any, autoscale: Any = None, **kwargs: Any) -> None:
        super().__init__(w, **kwargs)
        w.pool = None

    def create(self, w: Any) -> Any:
        w.pool = self.instantiate(
            w.pool_cls,
            w.concurrency,
            maxtasksperchild=w.max_tasks_per_child,
            max_memory_per_child=w.max_memory_per_child,
            soft_timeout=w.soft_time_limit,
            timeout=w.time_limit,
            lost_worker_timeout=w.worker_lost_wait,
            putlocks=w.pool_putlocks,
            allow_restart=w.pool_restarts,
            forking_enable=w.pool_start_method == "fork",
            app=w.app,
            initargs=(w.app, w.hostname),
        )
        w.pool._resize = w.resize
        w.pool._waiting = w.waiting
        w.pool._is_suspended = w.is_pool_suspended
        w.pool._child_pids = lambda: w.inspection.children() if w.runs else ()
        return w.pool

    def start(self, parent: Any) -> None:
        super().start(parent)
        if parent.strategies.wanted:
            parent.pool.prepare_calls()
        parent.start_engine()

    def close(self, w: Any) -> None:
        """Stop accepting calls."""
        w.close_pool()

    def stop(self, parent: Any) -> None:
        parent.finish_engine()
        parent.stop_pool()

    def terminate(self, w: Any) -> None:
        self.stop(w)

    def info(self, w: Any) -> dict[str, Any]:
        return {"pool": {**w.pool.info, "processes": list(w.pool._child_pids())}}

    def register_with_event_loop(self, w: Any, hub: Any) -> None:
        """Pass the event loop to the pool, if the pool has a hook for it."""
        register = getattr(w.pool, "register_with_event_loop", None)
        if register is not None:
            register(hub)


class Beat(bootsteps.StartStopStep):
    """Creates ``worker.beat``, the embedded scheduler (``-B``). It runs in a thread, so it cannot
    outlive the worker, and starts after the fork."""

    label = "Beat"
    conditional = True
    requires = (Pool,)

    def __init__(self, w: Any, beat: bool = False, **kwargs: Any) -> None:
        super().__init__(w, **kwargs)
        self.enabled = bool(beat)
        w.beat = None

    def create(self, w: Any) -> Any:
        from celery.beat.embedded import WorkerBeat  # only a worker with -B loads beat

        w.beat = WorkerBeat(w.app, schedule_filename=w.schedule_filename, scheduler_cls=w.scheduler)
        return w.beat


class StateDB(bootsteps.Step):
    """Creates ``worker.persistence``, the ``--statedb`` file of revoked task ids (without stamps).

    The store records revocations of existing jobs. The file also covers tasks that have not been
    sent yet.
    """

    def __init__(self, w: Any, **kwargs: Any) -> None:
        super().__init__(w, **kwargs)
        self.enabled = bool(w.state_db)

    def create(self, w: Any) -> Any:
        w.persistence = w.state.Persistent(w.state, w.state_db, w.app.clock)


class Consumer(bootsteps.StartStopStep):
    """Creates ``worker.consumer``. This step starts last."""

    last = True

    def create(self, w: Any) -> Any:
        w.consumer = self.instantiate(
            w.consumer_cls,
            w.process_task,
            init_callback=w.ready_callback,
            hostname=w.hostname,
            pool=w.pool,
            app=w.app,
            timer=w.timer,
            controller=w,
            hub=w.hub,
            worker_options=w.options,
            disable_rate_limits=w.disable_rate_limits,
            prefetch_multiplier=w.prefetch_multiplier,
            initial_prefetch_count=w.max_concurrency * w.prefetch_multiplier,
        )
        return w.consumer

"""The loop around a scheduler."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, Any

from kombu.utils.imports import symbol_by_name

from celery import beat, platforms, signals
from celery._bridge.bounded_waits import wait_interruptibly
from celery._bridge.control.beat_lease import wants_leader
from celery._bridge.control.health import Health
from celery.utils.imports import load_extension_class_names
from celery.utils.time import humanize_seconds

from .health import BrokerCalls, beat_health
from .leader import LeaderLoop
from .persistent import PersistentScheduler

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("Service",)


class Service:
    """Runs a scheduler until it is stopped.

    ``scheduler_cls`` is a class, an import path, or the name of a ``celery.beat_schedulers`` entry
    point. With ``remote_control``, the service answers ``inspect().ping()`` as ``hostname``.
    Missing arguments come from the ``beat_*`` settings. With ``taskmq_beat_leader``, the scheduler
    runs only while this service is the leader.
    """

    scheduler_cls: Any = PersistentScheduler
    _leader_loop: LeaderLoop | None = None
    _busy_since: float | None = None
    """When the loop last stopped waiting (monotonic); ``None`` while it waits."""

    def __init__(
        self,
        app: Celery,
        max_interval: float | None = None,
        schedule_filename: str | None = None,
        scheduler_cls: Any = None,
        remote_control: bool | None = None,
        hostname: str | None = None,
    ) -> None:
        conf = app.conf
        self.app = app
        self.max_interval = max_interval or conf.beat_max_loop_interval
        self.schedule_filename = schedule_filename or conf.beat_schedule_filename
        self.scheduler_cls = scheduler_cls or self.scheduler_cls
        if remote_control is None:
            remote_control = conf.beat_enable_remote_control
        self.remote_control = remote_control
        self.hostname = hostname
        self.effective_max_interval: float | None = None
        """The scheduler's actual ``max_interval``, once it runs."""
        self._last_tick: float | None = None
        self._pidbox: Any = None
        self._is_shutdown = threading.Event()
        self._is_stopped = threading.Event()
        if wants_leader(app):
            self._leader_loop = LeaderLoop(self)

    def __reduce__(self) -> tuple[Any, ...]:
        args = (self.app, self.max_interval, self.schedule_filename, self.scheduler_cls)
        return type(self), (*args, self.remote_control, self.hostname)

    def start(self, embedded_process: bool = False) -> None:
        """Run until `stop` is called, or the process is interrupted."""
        beat.info("beat: Starting...")
        if self._leader_loop is None:
            self.effective_max_interval = self.scheduler.max_interval
            longest = humanize_seconds(self.scheduler.max_interval)
            beat.debug("beat: Ticking with max interval->%s", longest)
            signals.beat_init.send(sender=self)
            self._run(self._loop, embedded_process)
            return
        try:
            self._leader_loop.start()
            self._run(self._leader_loop.run, embedded_process)
        finally:
            try:
                self._leader_loop.stop()
            finally:
                self._is_stopped.set()

    def _run(self, loop: Callable[[], None], embedded_process: bool) -> None:
        if embedded_process:
            signals.beat_embedded_init.send(sender=self)
            if threading.current_thread() is threading.main_thread():
                platforms.set_process_title("celery beat")
        if self.remote_control:
            self._pidbox = beat.BeatPidbox(self)
            self._pidbox.start()
        try:
            loop()
        except (KeyboardInterrupt, SystemExit):
            self._is_shutdown.set()
        finally:
            if self._pidbox is not None:
                self._pidbox.stop()
            self.sync()

    def _loop(self) -> None:
        self._last_tick = time.monotonic()
        while not self._is_shutdown.is_set():
            self._busy_since = time.monotonic()
            interval = self.scheduler.tick()
            self._last_tick = time.monotonic()
            if interval and interval > 0.0:
                beat.debug("beat: Waking up %s.", humanize_seconds(interval, "in "))
                self._busy_since = None
                wait_interruptibly(self._is_shutdown.wait, interval)
                self._busy_since = time.monotonic()
                if self.scheduler.should_sync():
                    self.scheduler._do_sync()

    def health(self, stuck_after: float) -> Health:
        """Liveness and readiness, without a call to the broker. Thread-safe."""
        scheduler, leader = vars(self).get("scheduler"), self._leader_loop  # a follower has none
        health = beat_health(
            busy_since=self._busy_since,
            has_ticked=self._last_tick is not None,
            calls=getattr(scheduler, "_broker_calls", None) or BrokerCalls(),
            stuck_after=stuck_after,
        )
        if not health.ready:
            return health
        if self._is_shutdown.is_set():
            return Health(live=True, ready=False, status="stopping")
        if leader is not None and leader.problem is not None:
            return Health(live=True, ready=False, status=leader.problem)
        if leader is not None and scheduler is None:
            return Health(live=True, ready=True, status="standing by")
        return health

    def sync(self) -> None:
        """Close the scheduler. With ``taskmq_beat_leader``, `start` does that as it returns."""
        if self._leader_loop is None:
            self.scheduler.close()
            self._is_stopped.set()

    def _stop_after_tick(self) -> bool:
        """Let a leader finish its tick, so that the next one knows whether a run was sent.

        Returns false if there is no such tick, or if this was already requested.
        """
        loop = self._leader_loop
        if loop is None or not loop.is_ticking or self._is_shutdown.is_set():
            return False
        self._is_shutdown.set()
        return True

    def _end_loop_from_signal(self) -> None:
        """End the loop even if the handler's ``SystemExit`` is ignored, as it is in a finalizer.

        A waiting loop is left alone: this thread may hold the event's lock there.
        """
        is_waiting = self._busy_since is None and self._last_tick is not None
        if self._leader_loop is None and not is_waiting and not self._is_shutdown.is_set():
            self._is_shutdown.set()

    def stop(self, wait: bool = False) -> None:
        """Make `start` return. With ``wait``, block until the scheduler is closed."""
        beat.info("beat: Shutting down...")
        self._is_shutdown.set()
        if wait:
            self._is_stopped.wait()

    def get_scheduler(
        self, lazy: bool = False, extension_namespace: str = "celery.beat_schedulers"
    ) -> Any:
        """Create the scheduler. With ``lazy``, its schedule is not loaded."""
        aliases = dict(load_extension_class_names(extension_namespace))
        return symbol_by_name(self.scheduler_cls, aliases=aliases)(
            app=self.app,
            schedule_filename=self.schedule_filename,
            max_interval=self.max_interval,
            lazy=lazy,
        )

    @cached_property
    def scheduler(self) -> Any:
        return self.get_scheduler()


Service.__module__ = "celery.beat"

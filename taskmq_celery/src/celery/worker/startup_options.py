"""Resolve a worker's pool, concurrency, queues and limits before it starts."""

from __future__ import annotations

import os
import threading
from collections.abc import Mapping, Sequence
from typing import Any

from celery import concurrency
from celery._bridge.worker import MOST_HELD, WorkerPlan, lacks_patches
from celery.concurrency.base import BasePool
from celery.concurrency.thread import PreforkSubstitute
from celery.exceptions import ImproperlyConfigured
from celery.utils.log import mlevel
from celery.utils.nodenames import node_format, worker_direct
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq_celery.wire.mode import broker_of

from .sizing import resolve_concurrency

__all__ = ("StartupOptions",)

FOREVER = min(10 * 365 * 86_400.0, threading.TIMEOUT_MAX / 2)
"""Celery's warm shutdown waits for as long as the tasks take. On Windows, a wait for a lock
cannot exceed 49 days."""

UNLIMITED = 100_000
"""The limit on messages held by custom strategies when prefetch is unlimited."""

OPTION_SETTINGS = {
    "concurrency": "worker_concurrency",
    "prefetch_multiplier": "worker_prefetch_multiplier",
    "schedule_filename": "beat_schedule_filename",
    "statedb": "worker_state_db",
}
"""The options that Celery's command line fills in from the settings."""

UNKNOWN_QUEUE = """Trying to select queue subset of {0!r}, but queue {1} isn't defined in the \
`task_queues` setting. If you want to automatically declare unknown queues you can enable the \
`task_create_missing_queues` setting."""


class StartupOptions:
    """The part of `celery.worker.worker.WorkController` that resolves options and settings."""

    app: Any = None
    hostname: str
    state_db: str | None = None
    autoscaler: Any = None
    """The autoscaler, if autoscaling is on."""
    use_eventloop: bool | None = None
    consumed: Mapping[str, Any] = {}
    """The consumed kombu queues, by name."""

    def setup_defaults(
        self,
        concurrency: int | None = None,
        loglevel: int | str | None = "WARN",
        logfile: Any = None,
        task_events: bool | None = None,
        pool: Any = None,
        consumer_cls: Any = None,
        timer_cls: Any = None,
        timer_precision: float | None = None,
        autoscaler_cls: Any = None,
        pool_putlocks: bool | None = None,
        pool_restarts: bool | None = None,
        optimization: str | None = None,
        O: str | None = None,  # noqa: E741, N803  # Celery's name
        statedb: str | None = None,
        time_limit: float | None = None,
        soft_time_limit: float | None = None,
        scheduler: Any = None,
        pool_cls: Any = None,
        state_db: str | None = None,
        task_time_limit: float | None = None,
        task_soft_time_limit: float | None = None,
        scheduler_cls: Any = None,
        schedule_filename: str | None = None,
        max_tasks_per_child: int | None = None,
        prefetch_multiplier: int | None = None,
        disable_rate_limits: bool | None = None,
        worker_lost_wait: float | None = None,
        max_memory_per_child: int | None = None,
        **_kw: Any,
    ) -> None:
        """Fill in missing options from the app's settings. Options without an effect here are kept
        as attributes, because applications read them."""
        either = self.app.either
        self.loglevel = mlevel(loglevel)
        self.logfile = logfile
        self.task_events: bool = either("worker_send_task_events", task_events)
        self.unpatched_pool: str | None = None
        self._use_pool(either("worker_pool", pool, pool_cls))
        self.pool_putlocks = bool(either("worker_pool_putlocks", pool_putlocks))
        start_method = _kw.get("pool_start_method")
        self.pool_start_method = _start_method(either("worker_pool_start_method", start_method))
        self._is_start_method_set = bool(start_method) or (
            self.app.conf.value_set_for("worker_pool_start_method")
            and self.app.conf.worker_pool_start_method is not None
        )
        self.pool_restarts = bool(either("worker_pool_restarts", pool_restarts))
        self.consumer_cls = either("worker_consumer", consumer_cls)
        self.timer_cls = either("worker_timer", timer_cls) or self.pool_cls.Timer
        self.timer_precision: float = either("worker_timer_precision", timer_precision)
        self.optimization = optimization or O
        setting = either("worker_concurrency", concurrency)
        self.concurrency, self.sizing = resolve_concurrency(setting, self.pool_cls)
        self.max_concurrency, self.min_concurrency = self.concurrency, self.concurrency
        self.autoscaler_cls = either("worker_autoscaler", autoscaler_cls)
        is_resizable = self.interrupts_tasks and self.pool_cls.engine_pool != "asyncio"
        self.autoscale = _kw.get("autoscale") if is_resizable else None
        if self.pool_cls is PreforkSubstitute and _kw.get("autoscale"):
            self.concurrency = self.max_concurrency = int(_kw["autoscale"][0])
        if self.autoscale:
            upper, lower = map(int, self.autoscale)
            self.concurrency = max(1, lower)  # the first child shows that the app can start
            self.max_concurrency = upper
            self.min_concurrency = (
                lower if self.pool_cls.engine_pool == "processes" else self.concurrency
            )
        state_file = either("worker_state_db", statedb, state_db)
        self.state_db = node_format(str(state_file), self.hostname) if state_file else None
        self.time_limit = either("task_time_limit", time_limit, task_time_limit)
        self.soft_time_limit = either("task_soft_time_limit", soft_time_limit, task_soft_time_limit)
        self.scheduler = either("beat_scheduler", scheduler, scheduler_cls)
        self.schedule_filename = either("beat_schedule_filename", schedule_filename)
        self.max_tasks_per_child = either("worker_max_tasks_per_child", max_tasks_per_child)
        self.max_memory_per_child = either("worker_max_memory_per_child", max_memory_per_child)
        self.prefetch_multiplier = int(
            either("worker_prefetch_multiplier", prefetch_multiplier) or 0
        )
        is_chosen = prefetch_multiplier is not None or self.app.conf.value_set_for(
            "worker_prefetch_multiplier"
        )
        self._default_multiplier = None if is_chosen else self.prefetch_multiplier
        self.disable_rate_limits = bool(either("worker_disable_rate_limits", disable_rate_limits))
        self.worker_lost_wait = either("worker_lost_wait", worker_lost_wait)

    def _use_pool(self, setting: Any) -> None:
        self.pool_cls = _pool(setting)
        if lacks_patches(self.pool_cls.engine_pool):
            self.unpatched_pool, self.pool_cls = self.pool_cls.name, _pool("threads")
        if self.pool_cls.engine_pool == "processes" and not hasattr(os, "fork"):
            self.pool_cls = PreforkSubstitute
        self.interrupts_tasks = self.pool_cls.engine_pool not in ("solo", "threads")

    def _complete_options(self, options: Mapping[str, Any]) -> dict[str, Any]:
        """The options as signals and steps see them, with the pool's class and the settings."""
        either = self.app.either
        pool = _pool(either("worker_pool", options.get("pool"), options.get("pool_cls")))
        filled = {name: either(key, options.get(name)) for name, key in OPTION_SETTINGS.items()}
        return {**options, **filled, "pool": pool}

    def should_use_eventloop(self) -> bool:
        """Whether to create `hub`: outside green pools, unless Celery would use a timer class of
        the application, which has its own thread."""
        if self.pool_cls.is_green:
            return False
        if self.timer_cls is self.pool_cls.Timer:
            return True
        return bool(self.app.connection_for_read().transport.implements.asynchronous)

    def setup_queues(self, include: Sequence[str], exclude: Sequence[str] | None = None) -> None:
        """Select the queues to consume: ``include`` or all configured ones, minus ``exclude``.
        ``worker_direct`` adds the worker's own queue.

        Raises `ImproperlyConfigured` for a queue that is not configured and may not be created.
        """
        queues = self.app.amqp.queues
        try:
            queues.select(list(include))
        except KeyError as error:
            name = error.args[0] if error.args else ""
            raise ImproperlyConfigured(UNKNOWN_QUEUE.format(list(include), name)) from None
        if exclude and not include and follows_5_6(self.app.conf, Choice.ADDED_QUEUES):
            queues.select(list(queues))
        queues.deselect(list(exclude or ()))
        if self.app.conf.worker_direct:
            queues.select_add(worker_direct(self.hostname))

    def setup_includes(self, includes: Sequence[str]) -> None:
        """Import additional task modules."""
        self.include = includes
        if includes:
            conf = self.app.conf
            conf[conf.spelling_of("include")] = (*conf.include, *includes)
        for module in includes:
            self.app.loader.import_task_module(module)

    def _plan(self) -> WorkerPlan:
        self.consumed = dict(self.app.amqp.queues.consume_from)  # signals may have added some
        multiplier = self.tasks_per_slot()
        solo = self.pool_cls.engine_pool == "solo"
        slots = 1 if solo else self.concurrency
        return WorkerPlan(
            hostname=self.hostname,
            queues=list(self.consumed),
            concurrency=slots,
            pool=self.pool_cls.engine_pool,
            prefetch=multiplier * slots if multiplier else None,
            most_taken=self._strategy_limit(slots),
            start_retries=self._start_retries(),
            settings={"shutdown_timeout": FOREVER, **self._process_pool_settings()},
        )

    def _start_retries(self) -> int | None:
        """Redis can answer the first check and then refuse, as when it has too many clients."""
        conf = self.app.conf
        retry = conf.broker_connection_retry_on_startup
        if broker_of(conf).needs_connection_retries and (
            conf.broker_connection_retry if retry is None else retry
        ):
            return int(conf.broker_connection_max_retries or 0) or None
        return 0

    def chosen_multiplier(self) -> int | None:
        """`prefetch_multiplier`, unless it is only the default, which leaves prefetch adaptive."""
        multiplier = self.prefetch_multiplier
        return None if multiplier == self._default_multiplier else multiplier

    def tasks_per_slot(self) -> int | None:
        """The configured prefetch limit for each slot; ``None`` or 0 if prefetch is adaptive."""
        return 1 if self.app.conf.worker_disable_prefetch else self.chosen_multiplier()

    def max_held(self) -> int:
        """The maximum number of tasks that the worker holds, including running ones."""
        return (self.tasks_per_slot() or 0) * self.concurrency or max(MOST_HELD, self.concurrency)

    def _strategy_limit(self, slots: int) -> int:
        """The maximum number of messages that custom strategies hold. With an explicit prefetch
        multiplier it equals Celery's prefetch count."""
        if self.chosen_multiplier() is None:
            return MOST_HELD
        return self.prefetch_multiplier * slots or UNLIMITED

    def _process_pool_settings(self) -> dict[str, Any]:
        """The settings for the engine's process pool."""
        if self.pool_cls.engine_pool != "processes":
            return {}
        jobs, kibibytes = self.max_tasks_per_child, self.max_memory_per_child
        return {
            "max_jobs_per_child": int(jobs) if jobs else None,
            "max_memory_per_child": int(kibibytes) * 1024 if kibibytes else None,
        }


def _pool(setting: Any) -> type[BasePool]:
    """Resolve a pool name, import path or class. Raises `ImproperlyConfigured`."""
    try:
        found = concurrency.get_implementation(setting)
    except (ImportError, AttributeError) as error:
        raise ImproperlyConfigured(f"cannot load the pool {setting!r}: {error}") from None
    if not (isinstance(found, type) and issubclass(found, BasePool)):
        raise ImproperlyConfigured(f"{setting!r} is no celery.concurrency.base.BasePool")
    return found


def _start_method(setting: Any) -> str:
    """Validate the start method of child processes. Raises `ImproperlyConfigured`."""
    if setting not in (None, "fork", "spawn"):
        raise ImproperlyConfigured(
            f"worker_pool_start_method must be 'fork' or 'spawn', not {setting!r}"
        )
    return setting or "fork"

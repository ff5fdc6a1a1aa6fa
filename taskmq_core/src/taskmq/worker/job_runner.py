"""The executor and the pool of one run of a worker, checked against the app's tasks."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING

from taskmq.client.runtime import Runtime
from taskmq.config import Config
from taskmq.errors import ConfigError
from taskmq.execution.batches import BatchExecutor
from taskmq.execution.dedup import Dedup
from taskmq.execution.executor import Executor
from taskmq.execution.unsuitable_tasks import unsuitable_tasks
from taskmq.hooks import WorkerHook
from taskmq.jobs.active_job import process_jobs
from taskmq.pools import Pool, RunningJob, Setting
from taskmq.pools.green import GreenPool
from taskmq.pools.lifespans import Lifespans
from taskmq.pools.mixed import MixedPool
from taskmq.tasks.batching import batch_policy_of
from taskmq.transport import Delivery

from .inbox import Inbox

if TYPE_CHECKING:
    from taskmq.execution.log_capture import LogCapture

    from .monitoring.job_logs import JobLogWriter

__all__ = ["JobRunner"]

logger = logging.getLogger("taskmq.worker")

LAST_LOGS_TIMEOUT = 1.0
"""Seconds for which a stopping worker waits for its last log lines to be stored."""


class JobRunner:
    """Everything that runs a task's code. ``extend`` renews the lease of a running job.

    Raises `ConfigError` if the pool or a hook does not suit the app.
    """

    def __init__(
        self,
        runtime: Runtime,
        config: Config,
        *,
        name: str,
        queues: Collection[str],
        inbox: Inbox,
        hooks: Sequence[WorkerHook],
        extend: Callable[[Delivery], bool],
        on_job_start: Callable[[str], None] | None,
        pools: Callable[[str, int, Setting], Pool],
    ) -> None:
        self._runtime = runtime
        self.dedup = Dedup(runtime, lease=config.lease)
        self.has_batches = any(map(batch_policy_of, runtime.tasks))
        executor = BatchExecutor if self.has_batches else Executor
        self.executor = executor(runtime, worker=name, extend=extend, dedup=self.dedup)
        self.executor.is_stopping = lambda: inbox.stop
        self.executor.on_start = on_job_start
        self._logs = _job_logs_of(runtime, config, self.executor)
        keep_log = None if self._logs is None else self._logs[1].add
        setting = Setting(
            runtime,
            config,
            name,
            hooks,
            self.executor,
            lambda: inbox.stop,
            keep_log,
            on_job_start,
            inbox.fail,
        )
        slots = config.concurrency if config.autoscale is None else config.autoscale[0]
        self.pool = pools(config.pool, slots, setting)
        if config.autoscale is not None and not self.controls_slots:
            raise ConfigError(
                f"autoscale requires pool='processes': {config.pool!r} has a fixed size"
            )
        for hook in hooks:
            hook.validate(runtime.app)
        self._check_tasks(config, queues)
        self.lifespans = Lifespans(runtime, () if self.pool.has_children else hooks)
        remote = self.pool.remote
        self.running: Mapping[str, RunningJob] = self.executor.running if remote is None else remote

    @property
    def controls_slots(self) -> bool:
        """Whether the pool can end a running job and change its size."""
        return self.pool.has_children or isinstance(self.pool, GreenPool)

    @property
    def enforces_hard_limits(self) -> bool:
        return self.controls_slots or isinstance(self.pool, MixedPool)

    @property
    def terminates_jobs(self) -> bool:
        """Whether ``terminate`` does more in this pool than a plain revocation."""
        ends_coroutines = (
            self.pool.runs_coroutines and not self._runtime.front_end.interrupts_coroutines
        )
        return self.enforces_hard_limits or ends_coroutines

    def prepare(self) -> None:
        """Called in the worker's thread, before the pool starts."""
        if threading.current_thread() is threading.main_thread():  # not embedded in a web server
            process_jobs[self] = self.executor.running
        for part in self._logs or ():
            part.start()

    def stop(self, timeout: float) -> None:
        """Stop the pool, and then store the last log lines."""
        self.pool.stop(timeout)
        process_jobs.pop(self, None)
        if self._logs is not None:
            capture, writer = self._logs
            capture.stop()
            writer.stop(LAST_LOGS_TIMEOUT)

    def _check_tasks(self, config: Config, queues: Collection[str]) -> None:
        """Raise `ConfigError` if the pool cannot run a task of these queues, or enforce its limit.
        Jobs of the other tasks that it cannot run are parked if they arrive."""
        runtime, pool, default = self._runtime, self.pool, self._runtime.config.default_queue
        for task in runtime.tasks:
            if (injection := task._taskmq_spec.injection) is not None:
                injection.check_supplied()
        refuses = config.unsupported_limits == "refuse"
        refusals = unsuitable_tasks(
            runtime,
            config.pool,
            runs_coroutines=pool.runs_coroutines,
            reaches_store=runtime.transport.capabilities.shared or not pool.has_children,
            refuses_hard_limits=refuses and not self.enforces_hard_limits,
        )
        self.executor.refuse(refusals)
        for name, refusal in refusals.items():
            if runtime.routing.usual_queue(runtime.tasks[name], default) in queues:
                raise ConfigError(refusal.text)
        if refuses or self.enforces_hard_limits:
            return
        unlimited = [task for task in runtime.tasks if task.policy.hard_timeout is not None]
        if not unlimited:
            return
        names = ", ".join(repr(task.name) for task in unlimited)
        logger.warning(
            "hard_timeout has NO EFFECT in the %s pool, which cannot kill jobs: "
            "task %s may run forever (name no pool to enforce it)",
            config.pool,
            names,
        )


def _job_logs_of(
    runtime: Runtime, config: Config, executor: Executor
) -> tuple[LogCapture, JobLogWriter] | None:
    if not config.job_logs:
        return None
    from taskmq.execution.log_capture import LogCapture  # imported only if configured
    from taskmq.transport.documents.job_logs import can_keep

    from .monitoring.job_logs import JobLogWriter

    if not can_keep(runtime.transport):
        logger.warning("job logs are not kept: this broker has no job store")
        return None
    writer = JobLogWriter(runtime.transport, runtime.clock, config.job_log_bytes)
    return LogCapture(executor.running, writer.add, config.job_log_bytes), writer

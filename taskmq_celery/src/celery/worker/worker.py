"""`WorkController`: Celery's worker interface, on the engine's worker."""

from __future__ import annotations

import datetime
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar, Literal

import celery.app.backends  # loaded before any fork, or each child's first task would wait for it
import celery.backends.base  # noqa: F401  # likewise
from celery import bootsteps, signals
from celery._bridge.app.cluster_discovery import discover_clusters
from celery._bridge.bounded_waits import call_or_abandon
from celery._bridge.execution import worker_hook
from celery._bridge.supervision import PartFailed, supervising
from celery._bridge.worker import EngineWorker, WorkerReport, start_method_of_billiard
from celery.concurrency.custom import pool_caller
from celery.exceptions import TaskRevokedError, WorkerShutdown, WorkerTerminate
from celery.platforms import EX_FAILURE, EX_OK, Pidfile, create_pidlock
from celery.utils.log import get_logger
from celery.utils.nodenames import default_nodename, node_format
from celery.utils.shutdown_requests import listening
from celery.utils.text import str_to_list

from . import state
from .children import Children
from .consumer import Consumer
from .engine_control import EngineControl
from .eventloop import PATIENCE
from .events import WorkerEvents
from .reconnecting import wait_for_broker
from .strategies import Strategies
from .strategy import announce_rejected
from .task_reporting import announce_unheld

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("WorkController",)

logger = get_logger("celery.worker")

POLL_INTERVAL = 0.5
"""Seconds between checks during a soft shutdown."""


class WorkController(EngineControl):
    """A worker of one app.

    The constructor imports the task modules, then runs `on_before_init`, `setup_defaults`,
    `on_after_init` and `setup_instance`. `start` blocks until the worker stops.
    """

    class Blueprint(bootsteps.Blueprint):
        """The worker's bootsteps."""

        name = "Worker"
        default_steps: ClassVar[set[Any]] = {
            *(
                f"celery.worker.components:{name}"
                for name in ("Timer", "Hub", "Pool", "Beat", "StateDB", "Consumer")
            ),
            "celery.worker.autoscale:WorkerComponent",
        }

    pidlock: Pidfile | None = None
    hub: Any = None
    """The event loop for the application's callbacks; ``None`` in green pools."""
    consumer: Consumer | None = None
    timer: Any
    """Runs delayed calls."""
    blueprint: Any = None
    exitcode: int | None = None
    state_name = "INIT"
    persistence: Any = None
    """The `state_db` file of revoked ids."""

    def __init__(
        self, app: Celery | None = None, hostname: str | None = None, **kwargs: Any
    ) -> None:
        self.app = app or self.app
        self.hostname = default_nodename(hostname)
        self.startup_time = datetime.datetime.now(datetime.timezone.utc)
        self.options = kwargs
        self._stopping = self._terminated = False
        self._pool_closed = self._pool_stopped = False
        self._awaits_broker = False
        self._engine_error: BaseException | None = None
        self.steps: list[Any] = []
        self.app.loader.init_worker()
        self.on_before_init(**kwargs)
        self.setup_defaults(**kwargs)
        self.on_after_init(**kwargs)
        self.setup_instance(**self.prepare_args(**kwargs))

    # -- for subclasses ----------------------------------------------------------------------

    def on_before_init(self, **kwargs: Any) -> None:
        """Called before the options are resolved."""

    def on_after_init(self, **kwargs: Any) -> None:
        """Called after the defaults are set."""

    def prepare_args(self, **kwargs: Any) -> dict[str, Any]:
        """Return the options for `setup_instance` and the steps. Called after the defaults are
        set."""
        return kwargs

    def on_init_blueprint(self) -> None:
        """Called after ``worker_init``, before the steps are created."""

    def on_start(self) -> None:
        """Called before the first step starts."""

    def on_consumer_ready(self, consumer: Consumer) -> None:
        """Called just before the worker takes its first job."""

    def on_shutdown_requested(self) -> None:
        """Called at the first request to stop, possibly in a signal handler."""

    def on_close(self) -> None:
        """Called before the steps are closed."""
        self.app.loader.shutdown_worker()

    def on_engine_stopped(self, report: WorkerReport) -> None:
        """Called with the engine's report when the engine has stopped."""

    def on_stopped(self) -> None:
        """Called when the shutdown is complete."""

    # -- setup and reconfiguration -----------------------------------------------------------

    def setup_instance(
        self,
        queues: Sequence[str] | str | None = None,
        ready_callback: Callable[[Any], Any] | None = None,
        pidfile: str | None = None,
        include: Sequence[str] | None = None,
        use_eventloop: bool | None = None,
        exclude_queues: Sequence[str] | str | None = None,
        **kwargs: Any,
    ) -> None:
        """Select the queues, import extra modules and create the steps.

        ``ready_callback`` replaces `on_consumer_ready`. ``use_eventloop`` decides whether `hub` is
        created.
        """
        self.pidfile = pidfile
        self.options = self._complete_options(kwargs)
        self.ready_callback = self._with_ready_signal(ready_callback or self.on_consumer_ready)
        self.setup_queues(str_to_list(queues or ()), str_to_list(exclude_queues or ()))
        self.setup_includes(str_to_list(include or ()))
        self.use_eventloop = bool(
            self.should_use_eventloop() if use_eventloop is None else use_eventloop
        )
        pool_cls = self.pool_cls
        signals.worker_init.send(sender=self)
        if self.pool_cls is not pool_cls:
            self._use_pool(self.pool_cls)
        discover_clusters(self.app)
        self.on_init_blueprint()
        self.children = Children(self)
        self.events = WorkerEvents(self)
        self.blueprint = self.Blueprint(
            steps=self.app.steps["worker"], on_start=self._before_steps, on_close=self.on_close
        )
        self.blueprint.apply(self, **self.options)
        self.strategies = Strategies(self.consumer)

    def _with_ready_signal(self, callback: Callable[[Any], Any]) -> Callable[[Any], None]:
        def ready(consumer: Any) -> None:
            if self.hub is not None:
                self.register_with_event_loop(self.hub)
                consumer.register_with_event_loop(self.hub)
            signals.worker_ready.send(sender=consumer)
            callback(consumer)
            try:
                announce_unheld(self.app, self.hostname)
            except Exception as error:  # an outage must not stop the worker
                logger.warning("Cannot announce the tasks that were revoked earlier: %s", error)

        return ready

    def register_with_event_loop(self, hub: Any) -> None:
        """Call ``register_with_event_loop`` on each step, before the loop starts."""
        self.blueprint.send_all(
            self, "register_with_event_loop", "hub.register", args=(hub,), reverse=False
        )

    # -- lifecycle ---------------------------------------------------------------------------

    def start(self) -> None:
        """Run until stopped, then set ``exitcode``."""
        if self.pidfile:
            self.pidlock = create_pidlock(node_format(self.pidfile, self.hostname))
        try:
            with listening(self._stop_for), supervising(self._stop_for_failure):
                self._run()
        except SystemExit as error:
            self.exitcode = _exit_code(error)
        finally:
            state.record_shutdown(None)
            self.state_name = "terminating"
            if self.pidlock is not None:
                self.pidlock.release()
        self.on_stopped()
        signals.worker_shutdown.send(sender=self)
        if self.exitcode is None:
            self.exitcode = EX_OK

    def _stop_for(self, error: SystemExit) -> None:
        if isinstance(error, WorkerTerminate):
            self.exitcode = _exit_code(error)
            self.terminate()
        else:
            self.stop(exitcode=_exit_code(error))

    def _stop_for_failure(self, failure: PartFailed) -> None:
        self.stop(exitcode=EX_FAILURE)

    def _wait_for_broker(self) -> None:
        self._awaits_broker = True
        try:
            self._raise_if_stopping()
            wait_for_broker(self.app, self._raise_if_stopping)
        finally:
            self._awaits_broker = False

    def _raise_if_stopping(self) -> None:
        if self._stopping:
            raise WorkerShutdown(self.exitcode or EX_OK)

    def _choose_start_method(self) -> Literal["fork", "spawn"]:
        """Called when the children start, because signals and steps may still configure billiard.
        A pool class can also ask for ``spawn``, by turning ``forking_enable`` off."""
        if not self._is_start_method_set:
            may_fork = self.pool is None or self.pool.forking_enable
            self.pool_start_method = start_method_of_billiard() if may_fork else "spawn"
        if self.pool_start_method == "fork":
            return "fork"
        self.events.share_through(self.children.create_folder())
        return "spawn"

    def _run(self) -> None:
        try:
            if self._start_steps() and self._engine is not None and not self._stopping:
                if self.hub is not None:
                    self._start_hub()
                self._engine.work()
        except PartFailed:
            self.exitcode = EX_FAILURE  # the failure is logged
        finally:
            self._stop_steps()
        if self._engine_error is not None:
            raise self._engine_error

    def _start_hub(self) -> None:
        self.hub.start()

    def _before_steps(self) -> None:
        with self._keeping_error():
            self.on_start()
        self.state_name = "closing" if self._stopping else "running"
        self.events.prepare()

    def _start_steps(self) -> bool:
        """Start the steps. On an error or Ctrl-C, stop the worker and return False."""
        try:
            self.blueprint.start(self)
        except KeyboardInterrupt:
            self.stop(exitcode=EX_FAILURE)
        except Exception as error:
            if error is not self._engine_error:
                logger.critical("Unrecoverable error: %r", error, exc_info=True)
            self.stop(exitcode=EX_FAILURE)
        else:
            return True
        return False

    @contextmanager
    def _keeping_error(self) -> Iterator[None]:
        """Let `start` raise an error of the block. A blueprint would only log it, and the command
        line has an exit code for each of the engine's errors."""
        try:
            yield
        except Exception as error:
            self._engine_error = self._engine_error or error
            raise

    def start_engine(self) -> None:
        """Connect to the broker, and start the pool that runs the tasks. Prefork forks here."""
        with self._keeping_error():
            self._wait_for_broker()
            self._engine_hook = worker_hook.ControllerHook(self, self._plan())
            engine = self._engine_hook.engine_worker
            self._configure(engine)
            self._engine = engine
            self._raise_if_stopping()  # a request before the last line has not reached the engine
            engine.start()
        state.active_requests.engine_view = self._active_requests
        state.reserved_requests.engine_view = self._reserved_requests
        self.limit_times()

    def _configure(self, engine: EngineWorker) -> None:
        front_end, conf = engine.engine._runtime.front_end, self.app.conf
        front_end.child_factory = self.children.factory
        front_end.default_start_method = self._choose_start_method
        front_end.kills_jobs_without_lease = bool(
            conf.worker_cancel_long_running_tasks_on_connection_loss
        )
        front_end.child_start_timeout = float(conf.worker_proc_alive_timeout or 0)
        self.app._on_rejected = partial(announce_rejected, self.consumer)
        self.app._is_green_worker = self.pool_cls.is_green
        self.app._pool_callers[self.hostname] = pool_caller(self.pool)

    def finish_engine(self) -> None:
        """Wait for the running tasks as the shutdown allows, and stop the engine's pool."""
        if self._engine is None:
            return
        try:
            self._engine.finish(self.on_engine_stopped)
        except PartFailed:
            self.exitcode = EX_FAILURE
        except Exception as error:  # `start` raises it, after the other steps have stopped
            self._engine_error = self._engine_error or error

    def _stop_steps(self) -> None:
        self._begin_shutdown(None)
        if self._terminated:  # as in Celery, the tasks end before the steps are terminated
            self.finish_engine()
        self.blueprint.stop(self, terminate=self._terminated)
        if self.hub is None:
            self.stop_timer()
        if self.persistence is not None:
            self.persistence.save()
        if self.consumer is not None:
            self.consumer.shutdown()
        if self.pool_cls.own_process:
            signals.worker_process_shutdown.send(
                sender=None, pid=os.getpid(), exitcode=self.exitcode or EX_OK
            )
        state.active_requests.engine_view = state.reserved_requests.engine_view = list
        self.app._on_rejected = None
        self.children.close()
        self.on_end()

    def close_pool(self) -> None:
        """Stop the pool from accepting direct calls."""
        if not self._pool_closed:
            self._pool_closed = True
            self.pool.close()

    def stop_pool(self) -> None:
        """Finish or terminate the pool's direct calls. The engine's slots are already empty."""
        if self._pool_stopped and not self._terminated:
            return
        self._pool_stopped = True
        try:
            self.close_pool()
            if self._terminated:
                self.pool.terminate()
            else:
                self.pool.stop()
        except Exception:
            logger.exception("Cannot shut down pool %s", type(self.pool).__name__)

    def stop_timer(self) -> None:
        """Stop the timer, and wait for its running callback: without a limit if that may be a
        strategy's task."""
        runs_tasks = self.pool_cls.engine_pool == "solo" and self.strategies.wanted
        if self.hub is not None:
            self.timer.stop()
            self.hub.wait_for_callback(None if runs_tasks else PATIENCE)
        elif runs_tasks:
            self.timer.stop()
        else:
            call_or_abandon(self.timer.stop, PATIENCE, "stopping the worker's timer")

    def end_strategies(self) -> None:
        """Shut down custom strategies: finish their running pool calls, and release their remaining
        messages."""
        self.stop_timer()  # strategies use it to start calls
        self.stop_pool()
        if self._engine is not None:
            self._engine.give_back()

    def process_task(self, request: Any) -> Any:
        """Run a request built from a raw broker message in the pool. The engine runs all other
        tasks."""
        try:
            return request.execute_using_pool(self.pool)
        except TaskRevokedError:
            return None  # already reported

    def on_end(self) -> None:
        """Close the store after the shutdown."""
        if self._engine is not None:
            self._engine.close()

    def reload(
        self,
        modules: Sequence[str] | None = None,
        reload: bool = False,
        reloader: Callable[..., Any] | None = None,
    ) -> None:
        """Import the task modules, or ``modules``, and replace the pool's child processes.

        With ``reload``, modules that are already imported are executed again.
        """
        self.children.reload(
            self.app.loader.task_modules if modules is None else modules, reload, reloader
        )
        if self._engine is not None:
            self.limit_times()
            self._engine.restart_pool()

    def stop(self, in_sighandler: bool = False, exitcode: int | None = None) -> None:
        """Start a warm shutdown. Returns immediately; safe in a signal handler."""
        self._begin_shutdown(exitcode)
        if self._engine is not None:
            self._engine.stop()
        self._abandon_connecting(in_sighandler)

    def terminate(self, in_sighandler: bool = False) -> None:
        """Start a cold shutdown; running tasks will be redelivered. Safe in a signal handler."""
        self._terminated = True
        self._begin_shutdown(None)
        if self._engine is not None:
            self._engine.stop_now()
        self._abandon_connecting(in_sighandler)

    def _abandon_connecting(self, in_sighandler: bool) -> None:
        """A silent broker could keep the starting worker waiting for ever."""
        if in_sighandler and self._awaits_broker:
            self._raise_if_stopping()

    def soft_shutdown(self, seconds: float, exitcode: int | None = None) -> None:
        """Start a soft shutdown: like `stop`, but terminate and release the tasks still running
        after ``seconds``. Returns immediately; safe in a signal handler."""
        self._terminated = True
        self._begin_shutdown(exitcode)
        if self._engine is not None:
            self._engine.stop(within=seconds)

    def wait_for_soft_shutdown(self) -> None:
        """Wait up to ``worker_soft_shutdown_timeout`` seconds for the running tasks."""
        until = time.monotonic() + (self.app.conf.worker_soft_shutdown_timeout or 0.0)
        while self._engine is not None and self.inspection.is_busy:
            left = until - time.monotonic()
            if left <= 0:
                return
            time.sleep(min(POLL_INTERVAL, left))

    def signal_consumer_close(self) -> None:
        """Stop the consumer from starting new work. Safe in a signal handler."""
        if self.consumer is not None:
            self.consumer.closing = True

    def _begin_shutdown(self, exitcode: int | None) -> None:
        if exitcode is not None:
            self.exitcode = exitcode
        self.state_name = "closing"
        if not self._stopping:
            self._stopping = True
            state.record_shutdown(self.exitcode or EX_OK)
            self.signal_consumer_close()
            self.on_shutdown_requested()

    @property
    def stopping(self) -> bool:
        """Whether a shutdown was requested."""
        return self._stopping

    # -- inspection --------------------------------------------------------------------------

    @property
    def state(self) -> Any:
        """The module `celery.worker.state`."""
        return state

    def info(self) -> dict[str, Any]:
        """The pid, task totals and uptime."""
        up = datetime.datetime.now(datetime.timezone.utc) - self.startup_time
        return {
            "pid": os.getpid(),
            "total": self.state.total_count.copy(),  # the pool's threads go on counting
            "uptime": round(up.total_seconds()),
        }

    def stats(self) -> dict[str, Any]:
        """`info`, plus the steps' statistics and the resource usage."""
        consumer = self.consumer
        if self.runs:
            self.inspection.sync()
        return {
            **self.info(),
            **self.blueprint.info(self),
            **({} if consumer is None else consumer.blueprint.info(consumer)),
            "clock": str(self.app.clock.value),
            "rusage": self.rusage(),
        }

    def rusage(self) -> dict[str, Any]:
        """The process's ``getrusage`` fields; empty on Windows."""
        try:
            import resource
        except ImportError:
            return {}
        used = resource.getrusage(resource.RUSAGE_SELF)
        names = (name for name in dir(used) if name.startswith("ru_"))
        return {name.removeprefix("ru_"): getattr(used, name) for name in names}

    def __repr__(self) -> str:
        return f"<Worker: {self.hostname} ({self.state_name})>"

    def __str__(self) -> str:
        return self.hostname


def _exit_code(error: SystemExit) -> int:
    """The exit status that Python would give the process for this exception."""
    return int(error.code if isinstance(error.code, int) else error.code is not None)

"""The worker program: banner, logging and signal handling."""

from __future__ import annotations

import contextlib
import logging
import os
import sys
import traceback
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any

from celery import signals
from celery._bridge.engine import purge
from celery._bridge.execution.coroutines import is_async_task
from celery.app import trace
from celery.concurrency.thread import PreforkSubstitute
from celery.platforms import (
    EX_FAILURE,
    EX_OK,
    IS_macOS,
    check_privileges,
    isatty,
    set_mp_process_title,
)
from celery.platforms import signals as os_signals
from celery.utils.log import get_logger
from celery.utils.text import pluralize
from celery.worker import WorkController
from taskmq_celery.configuration.broker_urls import masked
from taskmq_celery.configuration.checks import PREFORK_ONLY, unused_settings
from taskmq_celery.execution import shutdown_deadline

from .asyncio_loop import lend_asyncio_loop
from .banner import banner
from .shutdown_watchdog import watch_shutdown

__all__ = ("Worker",)

logger = get_logger(__name__)
connection_logger = get_logger("celery.worker.consumer.connection")


class Worker(WorkController):
    """The ``celery worker`` program, also available as ``app.Worker(loglevel="INFO").start()``."""

    quiet = False
    restart_wanted = False
    in_soft_shutdown = False
    """Whether running tasks are in their grace period before a cold shutdown."""

    def start(self) -> None:
        streams = sys.stdout, sys.stderr
        shutdown_deadline.prepare()
        try:
            super().start()
        finally:
            # Stop redirecting output to the log, so that later errors are printed directly.
            sys.stdout, sys.stderr = streams
        if self.restart_wanted:
            os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606  # re-executes this program

    def on_before_init(self, quiet: bool = False, **kwargs: Any) -> None:
        self.quiet = quiet
        trace.setup_worker_optimizations(self.app, self.hostname)
        options = self._complete_options(kwargs)
        signals.celeryd_init.send(
            sender=self.hostname, instance=self, conf=self.app.conf, options=options
        )
        check_privileges(self.app.conf.accept_content)

    def on_after_init(
        self,
        purge: bool = False,
        no_color: bool | None = None,
        redirect_stdouts: bool | None = None,
        redirect_stdouts_level: int | str | None = None,
        **kwargs: Any,
    ) -> None:
        either = self.app.either
        self.redirect_stdouts: bool = either("worker_redirect_stdouts", redirect_stdouts)
        self.redirect_stdouts_level = either(
            "worker_redirect_stdouts_level", redirect_stdouts_level
        )
        self.purge = purge
        self.no_color = no_color

    def on_init_blueprint(self) -> None:
        # None leaves colour to the configuration.
        self._custom_logging = self.setup_logging(colorize=False if self.no_color else None)

    def on_start(self) -> None:
        signals.celeryd_after_setup.send(sender=self.hostname, instance=self, conf=self.app.conf)
        if self.purge:
            self.purge_messages()
        if not self.quiet:
            self.emit_banner()
        if not self._custom_logging and self.redirect_stdouts:
            self.app.log.redirect_stdouts(self.redirect_stdouts_level)
        if self.sizing:
            logger.info("%s", self.sizing)
        self._log_differences()
        self.install_platform_tweaks(self)

    def _start_hub(self) -> None:
        lend_asyncio_loop(self.hub, is_in_use=self.pool_cls.engine_pool == "solo")
        super()._start_hub()

    def on_consumer_ready(self, consumer: Any) -> None:
        url = self.app.conf.broker_read_url or self.app.conf.broker_url
        connection_logger.info("Connected to %s", masked(url))
        self.set_process_status("-active-")
        logger.info("%s ready.", self)

    def on_shutdown_requested(self) -> None:
        shutdown_deadline.begin_shutdown()
        if self._engine is not None and not self.restart_wanted:
            watch_shutdown(self._engine, self._end_process)

    def _end_process(self) -> None:
        if self.pidlock is not None:
            self.pidlock.release()
        os._exit(self.exitcode or EX_OK)

    def on_engine_stopped(self, report: Any) -> None:
        if self.in_soft_shutdown:
            safe_say("worker: Cold shutdown (MainProcess)", sys.__stdout__)
        if report.interrupted:
            self.events.cancelled(self.inspection.interrupted())
            _print_line(f"Restoring {report.interrupted} unacknowledged message(s)")

    def soft_shutdown(self, seconds: float, exitcode: int | None = None) -> None:
        self.in_soft_shutdown = True
        logger.warning("Initiating Soft Shutdown, terminating in %s seconds", seconds)
        super().soft_shutdown(seconds, exitcode)
        if self._engine is not None:
            self._engine.interrupt_solo_task(after=seconds)

    def terminate(self, in_sighandler: bool = False) -> None:
        self.in_soft_shutdown = False
        if self._engine is not None and self._engine.must_finish_tasks:
            safe_say(WAITS_FOR_THREADS, sys.__stdout__)
        super().terminate(in_sighandler)
        if in_sighandler and self._engine is not None:
            self._engine.interrupt_solo_task(after=0.0)

    @property
    def grace(self) -> float:
        """Seconds that running tasks get before a cold shutdown (``worker_soft_shutdown_timeout``).
        It is 0 once a soft or cold shutdown has begun."""
        conf = self.app.conf
        seconds: float = conf.worker_soft_shutdown_timeout or 0.0
        if self.in_soft_shutdown or self._terminated or self._engine is None:
            return 0.0
        if not (conf.worker_enable_soft_shutdown_on_idle or self.inspection.is_busy):
            return 0.0
        return seconds

    def setup_logging(self, colorize: bool | None = None) -> Any:
        """Configure logging. Returns true if a ``setup_logging`` receiver did it instead."""
        return self.app.log.setup(
            self.loglevel,
            self.logfile,
            redirect_stdouts=False,
            colorize=colorize,
            hostname=self.hostname,
        )

    def purge_messages(self) -> None:
        """Delete the waiting messages and print their number."""
        self._wait_for_broker()
        count = purge(self.app, list(self.app.amqp.queues.consume_from))
        if count:
            _print_line(f"purge: Erased {count} {pluralize(count, 'message')} from the queue.\n")

    def emit_banner(self) -> None:
        """Print the startup banner, and the task list at level INFO or lower."""
        colors = self.app.log.colored(self.logfile, enabled=False if self.no_color else None)
        text = f" \n{colors.cyan(self.startup_info())}\n"
        if self.loglevel is None or self.loglevel <= logging.INFO:
            text += f"\n{self.extra_info()}\n"
        _print_line(text)

    def install_platform_tweaks(self, worker: Worker) -> None:
        """Install the signal handlers. Applications replace the ``install_*`` functions."""
        if IS_macOS:
            self.macOS_proxy_detection_workaround()
        installers: list[Callable[[Worker], None]] = [
            install_worker_int_handler,
            install_worker_term_handler,
            install_worker_term_hard_handler,
        ]
        if not isatty(sys.__stdout__):  # closing a terminal must not restart the worker
            installers.append(install_worker_restart_handler)
        for install in installers:
            install(worker)
        install_cry_handler()
        install_rdb_handler()

    def macOS_proxy_detection_workaround(self) -> None:  # noqa: N802  # Celery's name
        """Set a dummy ``*_proxy`` variable. Without one, Python asks macOS for its proxies, which
        crashes a forked child."""
        os.environ.setdefault("celery_dummy_proxy", "set_by_celeryd")

    def set_process_status(self, info: str) -> Any:
        """Show ``info``, the hostname and the command line in ``ps``. Needs setproctitle."""
        shown = f"{info} ({' '.join(sys.argv)})"
        return set_mp_process_title("celeryd", info=shown, hostname=self.hostname)

    def startup_info(self, artlines: bool = True) -> str:
        return banner(self, art=artlines)

    def extra_info(self) -> str:
        builtins = (self.loglevel or 0) <= logging.DEBUG
        return f"[tasks]\n{self.tasklist(include_builtins=builtins)}"

    def tasklist(
        self, include_builtins: bool = True, sep: str = "\n", int_: str = "celery."
    ) -> str:
        """The sorted task names, joined by ``sep``. Names that start with ``int_`` are listed only
        with ``include_builtins``."""
        names = (name for name in self.app.tasks if include_builtins or not name.startswith(int_))
        return sep.join(f"  . {name}" for name in sorted(names))

    def _log_differences(self) -> None:
        """Log each option or setting that is ignored or works differently here."""
        if self.unpatched_pool:
            logger.warning(NOT_PATCHED, self.unpatched_pool, self.concurrency)
        if self.pool_cls is PreforkSubstitute:
            logger.warning(NO_FORK, self.concurrency)
        has_children = self.pool_cls.engine_pool == "processes"
        if self.options.get("autoscale") and not self.autoscale:
            logger.info(
                "Option --autoscale: the number of slots is fixed; set it with --concurrency"
            )
        for option in () if has_children else ("max_memory_per_child", "max_tasks_per_child"):
            if self.options.get(option):
                flag = option.replace("_", "-")
                logger.info("Option --%s: there are no child processes to replace", flag)
        for setting, reason in unused_settings(self.app.conf).items():
            if not (has_children and setting in PREFORK_ONLY):
                logger.info("Setting %s: %s", setting, reason)
        if not self.interrupts_tasks or self.pool_cls.engine_pool == "asyncio":
            self._warn_of_limits()

    def _warn_of_limits(self) -> None:
        names = [
            name
            for name, task in sorted(self.app.tasks.items())
            if (task.time_limit or task.soft_time_limit or self.time_limit or self.soft_time_limit)
            and not name.startswith("celery.")
            and not (self.interrupts_tasks and is_async_task(task))
        ]
        if names:
            logger.warning(NO_LIMITS, self.pool_cls.name, ", ".join(names))


NOT_PATCHED = (
    "Pool %s: the process is not monkey-patched, so tasks run in %d threads. Install the library "
    "and select the pool with -P on the command line."
)
NO_FORK = (
    "Pool prefork: this system cannot fork, so tasks run in %d threads. For tasks that are "
    "CPU-bound or not thread-safe, start several workers with -P solo."
)
WAITS_FOR_THREADS = "worker: Running tasks finish first, because the app uses acks_late=False"
NO_LIMITS = (
    "Pool %s cannot enforce the time limits of these tasks: %s. Use -P prefork or -P gevent."
)


def safe_say(msg: str, f: Any = sys.__stderr__) -> None:
    """Print a line without buffering or locks, ignoring errors. Safe in a signal handler."""
    _print(f"\n{msg}\n", f)


def _print_line(message: str) -> None:
    _print(f"{message}\n", sys.__stdout__)


def _print(text: str, stream: Any) -> None:
    if stream is None:
        return
    with contextlib.suppress(OSError, ValueError, RuntimeError):
        stream.flush()  # fails if closed, a broken pipe, or already flushing when the signal came
    with contextlib.suppress(OSError, ValueError):
        data = text.encode(errors="replace")
        if hasattr(os, "writev"):  # eventlet patches os.write
            os.writev(stream.fileno(), [data])
        else:
            os.write(stream.fileno(), data)


Handler = Callable[[int, Any], None]


def _off_hub(worker: Worker, handler: Handler) -> Handler:
    """With a green pool a signal arrives in the hub, which must not wait: use a new greenlet."""

    def spawn(number: int, frame: Any) -> None:
        import_module(worker.pool_cls.engine_pool).spawn(handler, number, frame)

    return spawn if worker.pool_cls.engine_pool in ("eventlet", "gevent") else handler


def _shutdown_handler(
    worker: Worker,
    sig: str = "SIGTERM",
    how: str = "Warm",
    callback: Callable[[Worker], object] | None = None,
    exitcode: int = EX_OK,
    verbose: bool = True,
) -> None:
    """Make ``sig`` call ``callback`` and then start a "Warm" or "Cold" shutdown.

    As in Celery, a cold one reports ``exitcode`` to receivers but does not exit with it.
    """

    def say(text: str) -> None:
        if verbose:
            safe_say(text, sys.__stdout__)

    def send_signal() -> None:
        signals.worker_shutting_down.send(
            sender=worker.hostname, sig=sig, how=how, exitcode=exitcode
        )

    def stop_warm() -> None:
        say("worker: Warm shutdown (MainProcess)")
        send_signal()
        worker.stop(in_sighandler=True, exitcode=exitcode)

    def stop_cold() -> None:
        grace = worker.grace
        if grace:
            send_signal()
            worker.soft_shutdown(grace)
            return
        if worker.in_soft_shutdown:
            say("Waiting gracefully for cold shutdown to complete...")
        say("worker: Cold shutdown (MainProcess)")
        send_signal()
        worker.terminate(in_sighandler=True)

    def handle(number: int, frame: Any) -> None:
        if callback is not None:
            callback(worker)
        (stop_warm if how == "Warm" else stop_cold)()

    os_signals[sig] = _off_hub(worker, handle)


def _on_first_interrupt(worker: Worker) -> None:
    install_worker_term_hard_handler(worker, sig="SIGINT", callback=_on_second_interrupt)
    safe_say(
        "worker: Hitting Ctrl+C again will initiate cold shutdown, terminating all running tasks!",
        sys.__stdout__,
    )


def _on_second_interrupt(worker: Worker) -> None:
    """Make a third Ctrl-C exit immediately, whatever the running tasks do."""
    if not worker.grace:
        os_signals["INT"] = lambda *_: os._exit(EX_FAILURE)
    safe_say("worker: Hitting Ctrl+C again will terminate all running tasks!", sys.__stdout__)


install_worker_term_hard_handler = partial(
    _shutdown_handler, sig="SIGQUIT", how="Cold", exitcode=EX_FAILURE
)
install_worker_int_handler = partial(
    _shutdown_handler, sig="SIGINT", callback=_on_first_interrupt, exitcode=EX_FAILURE
)


def install_worker_term_handler(worker: Worker, sig: str = "SIGTERM", **options: Any) -> None:
    """A warm shutdown, or a cold one with ``REMAP_SIGTERM=SIGQUIT``."""
    is_cold = os.environ.get("REMAP_SIGTERM") == "SIGQUIT"
    (install_worker_term_hard_handler if is_cold else _shutdown_handler)(worker, sig=sig, **options)


def install_worker_restart_handler(worker: Worker, sig: str = "SIGHUP") -> None:
    """A warm shutdown, after which the worker starts again in the same process."""

    def handle(number: int, frame: Any) -> None:
        safe_say(f"Restarting celery worker ({' '.join(sys.argv)})", sys.__stdout__)
        worker.restart_wanted = True
        worker.stop(in_sighandler=True, exitcode=EX_OK)

    os_signals[sig] = _off_hub(worker, handle)


def install_cry_handler(sig: str = "SIGUSR1") -> None:
    """Print every thread's stack."""
    os_signals[sig] = _print_stacks


def _print_stacks(*_: object) -> None:
    """Not with faulthandler, which stops at a thread that is just starting."""
    for ident, frame in sys._current_frames().items():
        lines = reversed(traceback.format_stack(frame))
        safe_say(f"Thread {ident:#x} (most recent call first):\n{''.join(lines)}")


def install_rdb_handler(envvar: str = "CELERY_RDBSIG", sig: str = "SIGUSR2") -> None:
    """Open the remote debugger on ``sig``, if ``envvar`` is set."""
    if os.environ.get(envvar):
        from celery.contrib import rdb  # loads pdb

        os_signals[sig] = lambda _, frame: rdb.set_trace(frame)

"""``taskmq beat``: a scheduler without a worker."""

from __future__ import annotations

import argparse
import logging
import os
import signal
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from types import FrameType

from taskmq import App, ConfigError
from taskmq.base.text import counted
from taskmq.schedule import Schedule
from taskmq.scheduler import Scheduler
from taskmq.scheduler.embedded import CLEANUP_TIMEOUT, announce
from taskmq.worker.signals import RepeatFilter

from .app_loading import open_store, program_of, run_front_end
from .exits import Exit
from .logging_setup import set_up_process
from .store_wait import wait_for_store
from .systemd import ServiceManager

__all__ = ["beat"]

logger = logging.getLogger("taskmq.scheduler")

SIGNALS = (signal.SIGTERM, signal.SIGINT)


def beat(arguments: argparse.Namespace) -> int:
    """Run a scheduler without a worker until it is stopped, or for one pass with ``--once``."""
    if arguments.state is not None:
        raise ConfigError(
            "remove --state: schedule state is kept in the job store, where every scheduler "
            "shares it. `taskmq schedule list` shows it"
        )
    if arguments.schedule:
        from .schedule_source import load_schedules  # a worker does not need it

        app, schedules = load_schedules(arguments)
        # Use a separate program name, or the app's workers would remove them as undefined.
        others = {f"beat --schedule {arguments.schedule}": schedules}
    elif (code := run_front_end("beat", arguments)) is not None:
        return code
    else:
        app, others = open_store(arguments), {}
    with set_up_process(app, arguments):
        return _serve(app, others, arguments)


def _serve(
    app: App, others: Mapping[str, Sequence[Schedule]], arguments: argparse.Namespace
) -> int:
    if app.config.wait_for_store and not arguments.once:
        wait_for_store(app)
    if not app.transport.capabilities.shared:
        sys.stderr.write(
            f"taskmq: warning: {app._runtime.store_name} is local to this process: "
            "no worker gets these "
            "jobs\n"
        )
    with app:
        scheduler = Scheduler(
            app,
            program=program_of(arguments),
            others=others,
            poll=arguments.poll,
            celery_beat_file=arguments.celery_beat_file,
        )
        announce(app)
        if arguments.once:
            scheduler.run_once()
            return Exit.OK
        return _run(scheduler)


def _run(scheduler: Scheduler) -> int:
    name, manager = f"beat {socket.gethostname()}-{os.getpid()}", ServiceManager.from_env()
    with _signals(scheduler):
        scheduler.step()
        ready = counted(scheduler.schedules, "schedule")
        logger.info("%s ready: %s on %s", name, ready, scheduler.app._runtime.store_name)
        manager.ready(ready)
        scheduler.run()
        manager.stopping("stops", CLEANUP_TIMEOUT)
    logger.info("%s stopped", name)
    return Exit.OK


@contextmanager
def _signals(scheduler: Scheduler) -> Iterator[None]:
    """Stop the scheduler on SIGTERM or SIGINT. A second signal ends the process."""
    received, requests = 0, RepeatFilter()

    def trap(number: int, frame: FrameType | None) -> None:
        nonlocal received
        received += requests.is_new()
        scheduler.stop()
        if received > 1:
            os._exit(Exit.INTERRUPTED)

    previous = {number: signal.signal(number, trap) for number in SIGNALS}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)

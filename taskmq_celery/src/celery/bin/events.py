"""``celery events``: monitor worker events."""

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import click
from click import UsageError
from kombu.exceptions import OperationalError

from celery.bin.base import (
    LOG_LEVEL,
    CeleryDaemonCommand,
    handle_preload_options,
    handle_remote_command_error,
    option,
)
from celery.bin.daemons import apply_identity, daemonize, writable
from celery.utils.nodenames import host_format

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["events"]

DUMPER, SNAPSHOT = "Dumper", "Snapshot"


@click.command(cls=CeleryDaemonCommand, name="events")
@option("-d", "--dump", group=DUMPER, is_flag=True, help="Print events as they arrive.")
@option("-c", "--camera", group=SNAPSHOT, help="Take snapshots with this subclass of Polaroid.")
@option("--detach", group=SNAPSHOT, is_flag=True, help="Run as a daemon.")
@option(
    "-F",
    "--frequency",
    "--freq",
    group=SNAPSHOT,
    type=float,
    default=1.0,
    help="Seconds between snapshots.",
)
@option("-r", "--maxrate", group=SNAPSHOT, help="Maximum snapshot rate, such as 10/m.")
@option(
    "-l", "--loglevel", group=SNAPSHOT, type=LOG_LEVEL, default="INFO", help="Minimum log level."
)
@click.pass_context
@handle_preload_options
def events(
    ctx: click.Context,
    /,
    dump: bool,
    camera: str | None,
    detach: bool,
    frequency: float,
    maxrate: str | None,
    loglevel: int | str,
    logfile: str | None = None,
    pidfile: str | None = None,
    **daemon: Any,
) -> None:
    """Watch worker events on a live screen, print them, or take snapshots.

    \b
    $ celery -A proj events --dump
    $ celery -A proj events -c proj.cameras.Counter -F 10
    """
    app = ctx.obj.app
    if dump:
        _with_broker_errors(_run_evdump, app)
        return
    if not camera:
        _with_broker_errors(_run_evtop, app)
        return
    apply_identity(daemon)
    logfile = logfile and host_format(logfile)
    if detach:
        daemonize(daemon, logfile, pidfile)
    elif logfile:
        writable(logfile)
    _with_broker_errors(
        _run_evcam,
        camera,
        app=app,
        freq=frequency,
        maxrate=maxrate,
        loglevel=loglevel,
        logfile=logfile,
        pidfile=pidfile,
    )


def _with_broker_errors(run: Callable[..., None], *args: Any, **options: Any) -> None:
    try:
        run(*args, **options)
    except OperationalError as error:
        handle_remote_command_error("events", error)


def _run_evdump(app: Celery) -> None:
    # Imported here, so that `celery --help` does not load the engine.
    from celery.events.dumper import evdump

    evdump(app=app, out=sys.stdout)


def _run_evtop(app: Celery) -> None:
    if not sys.stdout.isatty():
        raise UsageError("the event monitor needs a terminal: use --dump or --camera.")
    if find_spec("_curses") is None:
        raise UsageError(
            "the event monitor needs curses (on Windows: pip install windows-curses). "
            "--dump and --camera work without it."
        )
    from celery.events.cursesmon import evtop

    evtop(app)


def _run_evcam(camera: str, **options: Any) -> None:
    from celery.events.snapshot import evcam

    evcam(camera, **options)

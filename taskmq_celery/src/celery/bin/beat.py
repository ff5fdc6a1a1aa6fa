"""``celery beat``."""

from __future__ import annotations

from functools import partial
from typing import Any

import click
from kombu.utils.imports import symbol_by_name

from celery.bin.base import LOG_LEVEL, CeleryDaemonCommand, handle_preload_options, option
from celery.bin.daemons import apply_extra_settings, apply_identity, daemonize, writable
from celery.bin.extra_options import Probes, probe_options
from celery.exceptions import CeleryCommandException
from celery.platforms import EX_FAILURE
from celery.utils.imports import load_extension_class_names
from celery.utils.nodenames import host_format

__all__ = ["beat"]

BEAT = "Beat Options"


@click.command(cls=CeleryDaemonCommand, context_settings={"allow_extra_args": True}, name="beat")
@option("--detach", group=BEAT, is_flag=True, help="Run as a daemon.")
@option("-s", "--schedule", group=BEAT, help="Path of the schedule file.")
@option(
    "-S",
    "--scheduler",
    group=BEAT,
    help="Scheduler class, such as django_celery_beat.schedulers:DatabaseScheduler.",
)
@option("--max-interval", group=BEAT, type=int, help="Maximum seconds between schedule checks.")
@option(
    "--enable-remote-control/--no-enable-remote-control",
    "remote_control",
    group=BEAT,
    default=None,
    help="Answer `inspect().ping()`, for probes.",
)
@option(
    "-n", "--hostname", group=BEAT, help="Node name for remote control (default: celerybeat@%h)."
)
@option(
    "-l", "--loglevel", group=BEAT, type=LOG_LEVEL, default="WARNING", help="Minimum log level."
)
@probe_options
@click.pass_context
@handle_preload_options
def beat(
    ctx: click.Context,
    /,
    detach: bool = False,
    logfile: str | None = None,
    pidfile: str | None = None,
    hostname: str | None = None,
    **kwargs: Any,
) -> Any:
    """Start the beat periodic task scheduler.

    \b
    $ celery -A proj beat -l INFO
    $ celery -A proj beat -S django_celery_beat.schedulers:DatabaseScheduler
    """
    app, obj = ctx.obj.app, ctx.obj
    apply_extra_settings(app, ctx)
    probes = Probes(kwargs)
    from celery._bridge.control.beat_lease import wants_leader  # loads the engine's scheduler

    daemon = {name: kwargs.pop(name, None) for name in ("uid", "gid", "umask", "executable")}
    apply_identity(daemon)
    logfile = logfile and host_format(logfile)
    if detach:
        daemonize(daemon, logfile, pidfile)
    elif logfile:
        writable(logfile)
    app.loader.init_worker()  # sets up Django, whose models a scheduler may import
    _check_scheduler(kwargs.get("scheduler") or app.conf.beat_scheduler)
    wants_leader(app)  # refuses the setting before the banner
    create_beat = partial(app.Beat, logfile=logfile, pidfile=pidfile, no_color=obj.no_color)
    with probes.serving():
        program = create_beat(
            quiet=obj.quiet, hostname=hostname and host_format(hostname), **kwargs
        )
        probes.check = lambda stuck_after: program.health(
            stuck_after
        )  # a replaced Beat may lack it
        return program.run()


def _check_scheduler(scheduler: Any) -> None:
    """Raise `CeleryCommandException` if the scheduler cannot be imported."""
    aliases = dict(load_extension_class_names("celery.beat_schedulers"))
    try:
        symbol_by_name(scheduler, aliases=aliases)
    except (AttributeError, ImportError) as error:
        reason = " ".join(str(error).split())
        raise CeleryCommandException(
            f"cannot load the scheduler {scheduler!r}: {reason}", EX_FAILURE
        ) from None

"""``celery worker``."""

from __future__ import annotations

import os
import re
from functools import partial
from typing import Any

import click

from celery import concurrency
from celery.bin.base import (
    COMMA_SEPARATED_LIST,
    LOG_LEVEL,
    CeleryDaemonCommand,
    handle_preload_options,
    option,
)
from celery.bin.daemons import C_FAKEFORK as C_FAKEFORK
from celery.bin.daemons import apply_extra_settings, apply_identity, restart_detached, writable
from celery.bin.daemons import detach as detach
from celery.bin.daemons import logger as logger
from celery.bin.extra_options import Probes, probe_options, reload_option
from celery.bin.types import AUTOSCALE, CONCURRENCY, Choice, ParamType
from celery.bin.types import Autoscale as Autoscale
from celery.exceptions import CeleryCommandException, SecurityError
from celery.platforms import EX_FAILURE, IS_WINDOWS
from celery.utils.nodenames import default_nodename, host_format, node_format
from taskmq.base.celery import releases

__all__ = ["worker"]


class WorkersPool(Choice):
    """A pool's name, or ``custom`` for the class that ``CELERY_CUSTOM_WORKER_POOL`` names."""

    name = "pool"

    def __init__(self) -> None:
        super().__init__((*concurrency.get_available_pool_names(), *concurrency.ADDED_POOLS))

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if isinstance(value, type):
            return value
        chosen = super().convert(value, param, ctx)
        if chosen == "custom":
            path = os.environ.get("CELERY_CUSTOM_WORKER_POOL")
            if not path:
                self.fail("'custom' needs the variable CELERY_CUSTOM_WORKER_POOL", param, ctx)
            return path
        return chosen


class Hostname(click.types.StringParamType):
    """A worker's name with its placeholders expanded."""

    name = "hostname"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        try:
            return host_format(default_nodename(_as_the_release_reads(ctx, "--hostname", value)))
        except ValueError as error:
            self.fail(str(error), param, ctx)


def _as_the_release_reads(ctx: click.Context | None, option: str, text: str | None) -> Any:
    """In Celery 5.6, ``%%`` is no escape: its second character can start a placeholder."""
    if ctx is None or not isinstance(text, str) or "%%" not in text:
        return text
    choice = releases.Choice.DOUBLED_PERCENT
    is_literal = releases.follows_5_6(ctx.obj.app.conf, choice)
    return re.sub("%(?=%)", "%%", text) if is_literal else text


class CeleryBeat(ParamType):
    """The ``-B`` flag, which is refused on Windows."""

    name = "beat"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> bool:
        if value and IS_WINDOWS:
            self.fail(
                "-B does not work on Windows: run `celery beat` as a separate process", param, ctx
            )
        return bool(value)


CELERY_BEAT = CeleryBeat()
HOSTNAME = Hostname()
WORKERS_POOL = WorkersPool()


def _concurrency_value(ctx: click.Context, param: click.Parameter | None, value: Any) -> Any:
    """The concurrency from the command line, or the setting if it is absent or 0. Raises
    ``BadParameter``."""
    text = str(value or "").strip()
    wanted = CONCURRENCY.convert(text, param, ctx) if text else 0
    return wanted or ctx.obj.app.conf.worker_concurrency


WORKER, POOL, QUEUES = "Worker Options", "Pool Options", "Queue Options"
FEATURES, BEAT = "Features", "Embedded Beat Options"
UNUSED = "Accepted for compatibility; has no effect."


@click.command(cls=CeleryDaemonCommand, context_settings={"allow_extra_args": True}, name="worker")
@option(
    "-n",
    "--hostname",
    group=WORKER,
    type=HOSTNAME,
    help="Name of the worker, such as w1@%h: %h is the host, %n the name, %d the domain.",
)
@option("-D", "--detach", group=WORKER, is_flag=True, help="Run as a daemon.")
@option(
    "-S",
    "--statedb",
    group=WORKER,
    type=click.Path(),
    help="Persist revoked task ids in this file.",
)
@option(
    "-l",
    "--loglevel",
    group=WORKER,
    type=LOG_LEVEL,
    default="WARNING",
    help="Minimum log level.",
)
@option("-O", "--optimization", group=WORKER, type=click.Choice(("default", "fair")), help=UNUSED)
@option(
    "--prefetch-multiplier",
    group=WORKER,
    type=int,
    metavar="<prefetch multiplier>",
    help="Prefetch at most this many tasks per slot (default: adaptive).",
)
@option("--disable-prefetch", group=WORKER, is_flag=True, help="Reserve only one task per slot.")
@option(
    "-c",
    "--concurrency",
    group=POOL,
    callback=_concurrency_value,
    metavar="<concurrency>",
    help="Tasks to run at once (default: one per CPU); 'auto' respects a container's CPU quota.",
)
@option("-P", "--pool", group=POOL, type=WORKERS_POOL, help="Execution pool to use.")
@option(
    "-E",
    "--task-events",
    "--events",
    group=POOL,
    is_flag=True,
    default=None,
    help="Send task events for monitors.",
)
@option("--time-limit", group=POOL, type=float, help="Hard time limit for each task, in seconds.")
@option(
    "--soft-time-limit", group=POOL, type=float, help="Soft time limit for each task, in seconds."
)
@option(
    "--max-tasks-per-child",
    group=POOL,
    type=int,
    help="Replace a child process after this many tasks.",
)
@option(
    "--pool-start-method",
    group=POOL,
    type=click.Choice(("fork", "spawn")),
    help="How the prefork pool starts its child processes.",
)
@option(
    "--max-memory-per-child",
    group=POOL,
    type=int,
    help="Replace a child process that uses more than this many KiB.",
)
@option(
    "--purge",
    "--discard",
    group=QUEUES,
    is_flag=True,
    help="Delete all waiting tasks before starting.",
)
@option("-Q", "--queues", group=QUEUES, type=COMMA_SEPARATED_LIST, help="Only these queues.")
@option(
    "-X", "--exclude-queues", group=QUEUES, type=COMMA_SEPARATED_LIST, help="Exclude these queues."
)
@option("-I", "--include", group=QUEUES, type=COMMA_SEPARATED_LIST, help="Import these modules.")
@option(
    "--without-gossip", group=FEATURES, is_flag=True, help="Ignore the events of other workers."
)
@option(
    "--without-mingle",
    group=FEATURES,
    is_flag=True,
    help="Do not fetch revoked task ids from other workers at startup.",
)
@option("--without-heartbeat", group=FEATURES, is_flag=True, help="Do not send heartbeat events.")
@option(
    "--heartbeat-interval",
    group=FEATURES,
    type=int,
    help="Seconds between heartbeat events (default: 2).",
)
@option(
    "--autoscale",
    group=FEATURES,
    type=AUTOSCALE,
    help="Scale the pool with the load: MAX,MIN processes.",
)
@option(
    "-B",
    "--beat",
    group=BEAT,
    type=CELERY_BEAT,
    is_flag=True,
    help="Also run `celery beat` with this worker.",
)
@option("-s", "--schedule-filename", "--schedule", group=BEAT, help="As for `celery beat -s`.")
@option("--scheduler", group=BEAT, help="As for `celery beat -S`.")
@reload_option
@probe_options
@click.pass_context
@handle_preload_options
def worker(
    ctx: click.Context,
    /,
    hostname: str | None = None,
    loglevel: int | str | None = None,
    logfile: str | None = None,
    pidfile: str | None = None,
    **kwargs: Any,
) -> None:
    """Start worker instance.

    \b
    $ celery --app=proj worker -l INFO
    $ celery -A proj worker -l INFO -Q hipri,lopri
    $ celery -A proj worker --concurrency=4
    $ celery -A proj worker -P threads -n w1@%h
    """
    app, obj = ctx.obj.app, ctx.obj
    apply_extra_settings(app, ctx)
    name = hostname or host_format(default_nodename(None))
    logfile = _as_the_release_reads(ctx, "--logfile", logfile)
    pidfile = _as_the_release_reads(ctx, "--pidfile", pidfile)
    kwargs["statedb"] = _as_the_release_reads(ctx, "--statedb", kwargs.get("statedb"))
    probes = Probes(kwargs)
    if kwargs.pop("taskmq_reload", False):
        from celery._bridge.control.reloading import was_restarted

        kwargs["purge"] = kwargs["purge"] and not was_restarted()
    apply_identity(kwargs)
    if kwargs.pop("detach"):
        files = [path and node_format(path, name) for path in (logfile, pidfile)]
        ctx.exit(restart_detached(app, kwargs, *files))
    if logfile:
        writable(node_format(logfile, name))  # each child expands %i and %I for itself
    if kwargs.pop("disable_prefetch"):
        app.conf[app.conf.spelling_of("worker_disable_prefetch")] = True
    from celery.worker.health import health_of  # `celery --help` does not load the engine

    try:
        with probes.serving():
            instance = app.Worker(
                hostname=name,
                pool_cls=kwargs.pop("pool"),
                loglevel=loglevel,
                logfile=logfile,
                pidfile=pidfile,
                no_color=obj.no_color,
                quiet=obj.quiet,
                **kwargs,
            )
            probes.check = partial(health_of, instance)
            if instance.consumer is not None:
                instance.consumer._stuck_after = probes.stuck_after
            instance.start()
    except SecurityError as error:
        raise CeleryCommandException(" ".join(str(error).split()), EX_FAILURE) from None
    ctx.exit(instance.exitcode)

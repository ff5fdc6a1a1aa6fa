"""Daemon options and detaching, for ``celery worker``, ``beat`` and ``events``."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click import UsageError

from celery import platforms
from celery._state import get_current_app
from celery.exceptions import CeleryCommandException
from celery.platforms import EX_CANTCREAT, EX_FAILURE, maybe_drop_privileges
from celery.utils.log import get_logger
from celery.utils.nodenames import default_nodename, node_format

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = [
    "apply_extra_settings",
    "apply_identity",
    "daemonize",
    "detach",
    "require_unix",
    "restart_detached",
    "writable",
]

logger = get_logger("celery.bin.worker")

C_FAKEFORK = os.environ.get("C_FAKEFORK")
"""Stay in the foreground, for debugging `detach`."""


def apply_extra_settings(app: Celery, ctx: click.Context) -> None:
    """Apply the settings given after the options: ``celery -A proj worker -- task.acks_late=1``."""
    if ctx.args:
        try:
            app.config_from_cmdline(ctx.args)
        except (KeyError, ValueError) as error:
            reason = error.args[0] if error.args else error
            raise UsageError(
                f"Unable to parse extra configuration from command line. Reason: {reason}", ctx
            ) from None


def require_unix(feature: str) -> None:
    """Refuse a feature of Unix daemons on Windows."""
    if not hasattr(os, "fork"):
        raise UsageError(
            f"{feature} needs Unix. Run the command in the foreground, or as a Windows service."
        )


def apply_identity(options: dict[str, Any]) -> None:
    """Apply the options ``uid``, ``gid`` and ``umask`` to this process."""
    umask = _umask(options)
    # Celery ignores the umask in the foreground, so a decimal that was meant as octal did no harm.
    if umask is not None and (isinstance(options["umask"], int) or options["umask"][0] == "0"):
        os.umask(umask)
    uid, gid = options.get("uid"), options.get("gid")
    if uid is not None or gid is not None:
        require_unix("--uid or --gid")
    try:
        if not _already_runs_as(uid, gid):
            maybe_drop_privileges(uid=uid, gid=gid)
    except (KeyError, PermissionError) as error:
        reason = error.args[0] if isinstance(error, KeyError) else error
        raise CeleryCommandException(f"cannot change the user: {reason}", EX_FAILURE) from None


def _umask(options: dict[str, Any]) -> int | None:
    umask = options.get("umask")
    try:
        return None if umask in (None, "") else platforms.DaemonContext(umask=umask).umask
    except ValueError:
        raise UsageError(f"The umask must be a number such as 022, got {umask!r}.") from None


def _already_runs_as(uid: int | str | None, gid: int | str | None) -> bool:
    """A detached worker reads its options again, when it may no longer set its groups."""
    return (
        uid is not None
        and platforms.parse_uid(uid) == os.getuid() == os.geteuid() != 0
        and (gid is None or platforms.parse_gid(gid) == os.getgid())
    )


def writable(path: str) -> str:
    """Return ``path`` if the log file can be opened there."""
    try:
        with Path(path).open("a"):
            return path
    except OSError as error:
        raise CeleryCommandException(
            f"cannot write the log file {path}: {error.strerror}", EX_CANTCREAT
        ) from None


def daemonize(options: dict[str, Any], logfile: str | None, pidfile: str | None) -> None:
    """Continue in the background. Call `apply_identity` first, so that its user owns the files."""
    _prepare_files(options, logfile, pidfile)
    platforms.detached(logfile, pidfile, umask=None).open()


def restart_detached(
    app: Celery, options: dict[str, Any], logfile: str | None, pidfile: str | None
) -> int:
    """Like `daemonize`, but run the same command again in a new interpreter."""
    _prepare_files(options, logfile, pidfile)
    os.environ.pop("CELERY_WORKER_DETACH", None)
    arguments = [argument for argument in sys.argv[1:] if argument not in ("-D", "--detach")]
    program = options.get("executable") or sys.executable
    argv = ["-m", "celery", *arguments]
    return detach(program, argv, logfile, pidfile, app=app)


def _prepare_files(options: dict[str, Any], logfile: str | None, pidfile: str | None) -> None:
    """Set the umask and check the files, while the caller can still see the exit code."""
    require_unix("--detach")
    if (umask := _umask(options)) is not None:
        os.umask(umask)
    if logfile:
        writable(logfile)
    if pidfile and not Path(pidfile).resolve().parent.is_dir():
        raise CeleryCommandException(
            f"cannot create the pid file {pidfile}: its directory does not exist", EX_CANTCREAT
        )


def detach(
    path: str,
    argv: Sequence[str],
    logfile: str | None = None,
    pidfile: str | None = None,
    uid: int | str | None = None,
    gid: int | str | None = None,
    umask: int | str | None = None,
    workdir: str | None = None,
    fake: bool = False,
    app: Celery | None = None,
    executable: str | None = None,
    hostname: str | None = None,
) -> int:
    """Detach, and replace this process with ``executable`` or ``path``.

    On failure, the error goes to ``logfile``, whose placeholders are expanded for ``hostname``, and
    an exit code is returned. ``fake`` or the variable C_FAKEFORK keeps the process in the
    foreground.
    """
    program = executable or path
    fake = bool(C_FAKEFORK) or fake
    with platforms.detached(logfile, pidfile, uid, gid, umask, workdir, fake):
        try:
            os.execv(program, [program, *argv])  # noqa: S606  # the user's own command
        except OSError as error:
            log = (app or get_current_app()).log
            log_path = logfile and node_format(logfile, default_nodename(hostname))
            log.setup_logging_subsystem("ERROR", log_path, hostname=hostname)
            logger.critical("Can't exec %r: %s", " ".join([program, *argv]), error)
    return EX_FAILURE

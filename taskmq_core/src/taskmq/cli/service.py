"""Run a worker or a scheduler as a system service: its folder, its user and its pid file."""

from __future__ import annotations

import argparse
import os
import re
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from taskmq import ConfigError

__all__ = ["as_service", "change_directory", "node_name", "path_template"]

PLACEHOLDER = re.compile("%(.)")


def change_directory(arguments: argparse.Namespace) -> None:
    """Apply ``--workdir``. Raises `ConfigError`."""
    if vars(arguments).get("reload"):
        from .reload import is_supervised  # imported only if needed

        if is_supervised():  # it has inherited the folder
            return
    try:
        os.chdir(arguments.workdir)
    except OSError as error:
        raise ConfigError(f"--workdir: cannot enter {error.filename}: {error.strerror}") from None


def path_template(path: str, arguments: argparse.Namespace) -> str:
    """The absolute path, with the placeholders for the worker's name and host filled in."""
    name = vars(arguments).get("name") or "taskmq"
    node = node_name(arguments.node or (name if "@" in name else f"{name}@"))
    name, _, host = node.partition("@")
    path = _filled(path, n=name, h=host, d=host.partition(".")[2], p=node)
    return str(Path(str(Path.cwd()).replace("%", "%%"), path))


def node_name(given: str) -> str:
    """``name@host`` for a value of Celery's ``--hostname``. A single word is the host, except for
    the default name ``celery``."""
    host = socket.gethostname()
    short, _, domain = host.partition(".")
    filled = _filled("@" if given == "celery" else given, h=host, n=short, d=domain)
    name, _, given_host = filled.rpartition("@")
    return f"{name or 'celery'}@{given_host or host}"


def _filled(text: str, **values: str) -> str:
    return PLACEHOLDER.sub(lambda found: values.get(found[1], found[0]), text)


@contextmanager
def as_service(arguments: argparse.Namespace, set_up_logging: Callable[[], None]) -> Iterator[None]:
    """Apply ``--uid``, ``--gid``, ``--detach`` and ``--pidfile``. Raises `ConfigError`."""
    if arguments.uid or arguments.gid:
        _change_user(arguments.uid, arguments.gid)
    to_parent = _detach(arguments) if arguments.detach else None
    with ExitStack() as stack:
        if arguments.pidfile:
            stack.enter_context(_pid_file(_own_path(arguments.pidfile, arguments)))
        set_up_logging()
        if to_parent is not None:
            _leave_terminal(_own_path(arguments.logfile or os.devnull, arguments))
            os.write(to_parent, b"1")
            os.close(to_parent)
        yield


def _own_path(path: str, arguments: argparse.Namespace) -> Path:
    from taskmq.base.log_file import for_process  # imported only if needed

    return Path(for_process(path_template(path, arguments)))


def _detach(arguments: argparse.Namespace) -> int:
    """Continue in a new session. The command ends when a byte is written to the returned pipe, so
    errors up to then reach its caller."""
    if sys.platform == "win32" or vars(arguments).get("reload"):
        raise ConfigError("--detach needs Unix, and does not work with --reload: remove it")
    sys.stdout.flush()
    reader, writer = os.pipe()
    if child := os.fork():
        os.close(writer)
        os._exit(0 if os.read(reader, 1) else os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    os.close(reader)
    os.setsid()
    return writer


def _leave_terminal(output: Path) -> None:
    with Path(os.devnull).open() as nothing, output.open("a") as file:
        for descriptor, source in enumerate((nothing, file, file)):
            os.dup2(source.fileno(), descriptor)


def _change_user(user: str | None, group: str | None) -> None:
    if sys.platform == "win32":
        raise ConfigError("--uid and --gid need Unix: choose the user in the service's settings")
    import grp
    import pwd

    try:
        account = None
        if user:
            account = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
        gid = account.pw_gid if account else os.getgid()
        if group:
            gid = int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
        os.setgid(gid)
        if account and account.pw_uid != os.geteuid():
            os.initgroups(account.pw_name, gid)
            os.setuid(account.pw_uid)
    except (KeyError, OSError, OverflowError) as error:
        raise ConfigError(
            f"cannot apply --uid and --gid: {error.args[-1]}; name an existing user and group, "
            "and start as root"
        ) from None


@contextmanager
def _pid_file(path: Path) -> Iterator[None]:
    pid = os.getpid()
    try:
        if path.is_file():
            _remove_if_stale(path)
        file = path.open("x")
    except OSError as error:
        raise ConfigError(f"--pidfile: cannot create {path}: {error.strerror}") from None
    try:
        with file:  # It stays open, so that Windows refuses to remove it.
            print(pid, file=file, flush=True)
            yield
    finally:
        with suppress(OSError):
            if os.getpid() == pid and path.read_bytes().strip() == b"%d" % pid:
                path.unlink()


def _remove_if_stale(path: Path) -> None:
    text = path.read_bytes().strip(b"\0\r\n ")
    if not re.fullmatch(rb"\d{0,9}", text):
        raise ConfigError(f"--pidfile: {path} is not a pid file; remove it, or use another path")
    if _is_other_process(pid := int(text or 0)):
        raise ConfigError(
            f"--pidfile: {path} belongs to process {pid}; stop it, or use another path"
        )
    path.unlink()


def _is_other_process(pid: int) -> bool:
    # After a container's restart, the old pid is often this process's own.
    if sys.platform == "win32" or pid in (0, os.getpid()):
        return False
    try:
        os.kill(pid, 0)
    except OSError:  # After a reboot, another user's process may have the old pid.
        return False
    return True

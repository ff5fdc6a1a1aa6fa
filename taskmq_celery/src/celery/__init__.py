"""Celery's API on the taskmq engine.

>>> from celery import Celery
>>> app = Celery("proj", broker="sqlite:///jobs.db", backend="rpc://")

All names are loaded on first use, so importing this package is cheap.
"""

from __future__ import annotations

import importlib
import os
import sys

from . import _providers

TYPE_CHECKING = False  # importing typing would double this package's import time
if TYPE_CHECKING:
    from collections.abc import Iterable
    from typing import Any

    from click import Command
    from kombu.utils.uuid import uuid

    from celery._state import current_app, current_task
    from celery.app import bugreport, shared_task
    from celery.app.base import Celery
    from celery.app.task import Task
    from celery.canvas import (
        Signature,
        chain,
        chord,
        chunks,
        group,
        maybe_signature,
        signature,
        subtask,
        xmap,
        xstarmap,
    )
    from celery.versions import version_info_t

    from . import execute, local, log, messaging, registry

    SERIES: str
    VERSION: version_info_t
    VERSION_BANNER: str
    __version__: str
    version_info: version_info_t

__all__ = (
    "SERIES",
    "VERSION",
    "VERSION_BANNER",
    "Celery",
    "Signature",
    "Task",
    "__author__",
    "__contact__",
    "__docformat__",
    "__homepage__",
    "__version__",
    "_find_option_with_arg",
    "bugreport",
    "chain",
    "chord",
    "chunks",
    "current_app",
    "current_task",
    "execute",
    "group",
    "local",
    "log",
    "maybe_patch_concurrency",
    "maybe_signature",
    "messaging",
    "registry",
    "shared_task",
    "signature",
    "subtask",
    "uuid",
    "version_info",
    "version_info_t",
    "xmap",
    "xstarmap",
)

__author__ = "taskmq contributors"
__contact__ = ""  # the project publishes no address or home page
__homepage__ = ""
__docformat__ = "markdown"

_MODULE_BY_NAME = {
    "Celery": "celery.app.base",
    "Signature": "celery.canvas",
    "Task": "celery.app.task",
    "bugreport": "celery.app",
    "chain": "celery.canvas",
    "chord": "celery.canvas",
    "chunks": "celery.canvas",
    "current_app": "celery._state",
    "current_task": "celery._state",
    "group": "celery.canvas",
    "maybe_signature": "celery.canvas",
    "shared_task": "celery.app",
    "signature": "celery.canvas",
    "subtask": "celery.canvas",
    "uuid": "kombu.utils.uuid",
    **dict.fromkeys(("SERIES", "VERSION", "VERSION_BANNER", "version_info_t"), "celery.versions"),
    **dict.fromkeys(("__version__", "version_info"), "celery.versions"),
    "xmap": "celery.canvas",
    "xstarmap": "celery.canvas",
}
_MODULES = frozenset(
    {
        "_state",
        "app",
        "apps",
        "backends",
        "beat",
        "bin",
        "canvas",
        "concurrency",
        "exceptions",
        "execute",
        "loaders",
        "local",
        "log",
        "messaging",
        "platforms",
        "registry",
        "result",
        "schedules",
        "signals",
        "states",
        "utils",
        "worker",
    }
)


def __getattr__(name: str) -> Any:
    if name in _MODULE_BY_NAME:
        value = getattr(importlib.import_module(_MODULE_BY_NAME[name]), name)
        globals()[name] = value
        return value
    if name in _MODULES:
        return importlib.import_module(f"celery.{name}")
    raise AttributeError(f"module 'celery' has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


def _app_class() -> type[Celery]:
    from celery.app.base import Celery

    return Celery


def _command_line() -> Command:
    from celery.bin.celery import celery

    command: Command = celery
    return command


_providers.app_class = _app_class
_providers.command_line = _command_line


def _find_option_with_arg(
    argv: list[str],
    short_opts: Iterable[str] | None = None,
    long_opts: Iterable[str] | None = None,
) -> str:
    """The value of an option, given as ``-P value`` or ``--pool=value``. Raises ``KeyError`` if it
    is absent."""
    short, long = set(short_opts or ()), set(long_opts or ())
    for index, argument in enumerate(argv):
        name, equals, value = argument.partition("=")
        if equals and name in long:
            return value
        if argument in short | long and index + 1 < len(argv):
            return argv[index + 1]
        if argument[:2] in short and argument[2:]:
            return argument[2:]
    raise KeyError("|".join(sorted(short | long)))


def _patch_gevent() -> None:
    __import__("gevent.monkey").monkey.patch_all()


def _patch_eventlet() -> None:
    importlib.import_module("eventlet").monkey_patch()
    if seconds := float(os.environ.get("EVENTLET_NOBLOCK") or 0):
        importlib.import_module("eventlet.debug").hub_blocking_detection(True, seconds)


def maybe_patch_concurrency(
    argv: list[str] | None = None,
    short_opts: Iterable[str] | None = None,
    long_opts: Iterable[str] | None = None,
    patches: dict[str, Any] | None = None,
) -> None:
    """Monkey-patch the process if the command line selects the gevent or eventlet pool."""
    try:
        pool = _find_option_with_arg(
            argv or sys.argv, short_opts or ["-P"], long_opts or ["--pool"]
        )
    except KeyError:
        return
    patch = (patches or {"gevent": _patch_gevent, "eventlet": _patch_eventlet}).get(pool)
    try:
        if patch is not None:
            patch()
    except ModuleNotFoundError as error:
        if error.name != pool:  # without the library, the worker warns and uses threads
            raise

"""Load a command's app from its import path, or open a store by URL."""

from __future__ import annotations

import argparse
import importlib
import os
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Any

from taskmq import App, Config, ConfigError, TaskmqError
from taskmq.base.environment import variable_value
from taskmq.base.urls import normalized
from taskmq.base.validation import nearest
from taskmq.frontend import FrontEndApp
from taskmq.plugins import entry_points

from .exits import CommandFailed, Exit

__all__ = [
    "child_factory",
    "explain_import",
    "find_object",
    "load_app",
    "open_app",
    "open_store",
    "plugins_of",
    "program_of",
    "run_front_end",
]

BROKERS = "taskmq.brokers"
"""Entry points that take a URL, and return a transport with the broker's queues or ``None``."""
HOW = "pass --app module:attribute or set TASKMQ_APP"


def open_app(arguments: argparse.Namespace, *, any_front_end: bool = False) -> App:
    """The app with all its tasks, for commands that need them. Raises `ConfigError`."""
    spec = _spec(arguments)
    if not spec:
        raise ConfigError(f"no app given: {HOW}, e.g. --app tasks:app for `app` in tasks.py")
    app = getattr(arguments, "loaded_app", None) or load_app(spec, any_front_end=any_front_end)
    app.load_plugins(*plugins_of(arguments))
    with explain_import(spec):
        app.load()
    return app


def run_front_end(command: str, arguments: argparse.Namespace) -> int | None:
    """Run ``worker`` or ``beat`` for a `FrontEndApp`, such as a Celery app, and return the exit
    code. ``None`` for any other app."""
    spec = "" if arguments.transport or getattr(arguments, "loaded_app", None) else _spec(arguments)
    found = find_object(spec) if spec else None
    return found._taskmq_run(command, arguments) if isinstance(found, FrontEndApp) else None


def open_store(arguments: argparse.Namespace) -> App:
    """Open an app for commands that only need the store: a bare app for ``--transport``, or the app
    that `open_app` finds. Raises `ConfigError`."""
    spec = _spec(arguments)
    if arguments.transport:
        plugins = plugins_of(arguments)
        return _bare_app(Config.from_env(transport=arguments.transport, plugins=plugins))
    if spec:
        return open_app(arguments, any_front_end=True)
    if variable_value(os.environ, "TASKMQ_TRANSPORT"):
        return _bare_app(Config.from_env(plugins=plugins_of(arguments)))
    raise ConfigError(f"no store given: {HOW}, or pass --transport URL or set TASKMQ_TRANSPORT")


def _bare_app(config: Config) -> App:
    """Build an app without tasks for a URL. An installed package may add the broker's own
    queues."""
    url = normalized(config.transport)
    if url.startswith(("redis", "amqp", "pyamqp")):
        for point in entry_points(BROKERS):
            if (transport := point.load()(url)) is not None:
                return App(config, transport=transport)
    return App(config)


def program_of(arguments: argparse.Namespace) -> str:
    """The name of the program that owns the app, normalized from its path; empty without an app."""
    spec = _spec(arguments)
    return spec if not spec or ":" in spec else f"{spec}:app"


def plugins_of(arguments: argparse.Namespace) -> tuple[str, ...]:
    """The plugins in ``TASKMQ_PLUGINS`` and ``--plugins``. They belong to the deployment, so they
    apply whatever the app's configuration says. The current directory is on the path."""
    _import_from_here()
    named = (*Config.from_env().plugins, *(getattr(arguments, "plugins", None) or ()))
    return tuple(dict.fromkeys(named))


def _import_from_here() -> None:
    if str(Path.cwd()) not in sys.path:
        sys.path.insert(0, str(Path.cwd()))


def _spec(arguments: argparse.Namespace) -> str:
    if arguments.app and arguments.transport:
        raise ConfigError("pass --app or --transport, not both: an app brings its own store")
    return arguments.app or variable_value(os.environ, "TASKMQ_APP") or ""


def load_app(spec: str, *, any_front_end: bool = False) -> App:
    """The `App` at ``module:attribute``; see `find_object` for shorter forms.

    The current directory is on the path, as it is for ``python -m``. Raises `ConfigError` that
    says what is missing, or where the module's own code failed. ``any_front_end`` also accepts a
    `FrontEndApp`, such as a Celery app.
    """
    found = find_object(spec)
    if any_front_end and isinstance(found, FrontEndApp):
        found = found._taskmq_engine()
    if isinstance(found, App):
        return found
    name, _, path = spec.partition(":")
    kind, shown = type(found), f"{name}:{path or 'app'}"
    if kind.__module__.partition(".")[0] == "celery":
        raise ConfigError(f"{shown} is a Celery app: run it with `celery -A {name}`")
    raise ConfigError(f"{shown} is of type {kind.__qualname__}, not a taskmq.App")


def child_factory(arguments: argparse.Namespace) -> Callable[[], tuple[str, bytes]]:
    """A `FrontEnd.child_factory` with which a child process loads the app as the command did."""
    return lambda: (f"{__name__}:{load_in_child.__name__}", _spec(arguments).encode())


def load_in_child(spec: bytes) -> App:
    return load_app(spec.decode())


def find_object(spec: str) -> Any:
    """The object at ``module:attribute``. Without the colon, the app that ``celery -A`` would
    find: ``module.attribute``, or the app of a module or package."""
    name, _, path = spec.partition(":")
    if not name or name.endswith(".py") or "/" in name:
        hint = Path(name).stem or "tasks"
        raise ConfigError(f"{spec!r} is not an app path: use a module name, e.g. {hint}:app")
    _import_from_here()
    with explain_import(name):
        module = importlib.import_module(name) if path else _module_or_attribute(name)
        if not path and (app := _app_in(module)) is not None:
            return app
    path = path or "app"
    found: Any = module
    for part in path.split("."):
        if not hasattr(found, part):
            apps = [key for key, value in vars(module).items() if isinstance(value, App)]
            hint = nearest(part, dir(found))
            if apps:
                hint = f"; there is {name}:{apps[0]}"
            elif Path("manage.py").exists():
                hint = "; for the app of Django's TASKMQ setting, run `manage.py taskmq`"
            raise ConfigError(f"module {name!r} has no {path!r}{hint}")
        found = getattr(found, part)
    return found


def _module_or_attribute(path: str) -> Any:
    parent, _, last = path.rpartition(".")
    found = getattr(importlib.import_module(parent), last, None) if parent else None
    return found if _is_app(found) else importlib.import_module(path)


def _app_in(module: Any) -> Any:
    """The attribute ``app`` or ``celery``, else the app of the submodule ``celery``, else an app
    under any name. ``None`` if there is none."""
    if not isinstance(module, ModuleType):
        return module
    for name in ("app", "celery"):
        if _is_app(found := getattr(module, name, None)):
            return found
    submodule = f"{module.__name__}.celery"
    has_submodule = hasattr(module, "__path__") and find_spec(submodule) is not None
    if has_submodule and (found := _app_in(importlib.import_module(submodule))) is not None:
        return found
    return next(filter(_is_app, vars(module).values()), None)


def _is_app(value: object) -> bool:
    # `isinstance` would evaluate lazy objects, such as Django's settings.
    return issubclass(type(value), (App, FrontEndApp))


@contextmanager
def explain_import(spec: str) -> Iterator[None]:
    """Report an error in the user's modules, with its location, in one line."""
    name = spec.partition(":")[0]
    try:
        yield
    except ModuleNotFoundError as error:
        missing = error.name or ""
        if not f"{name}.".startswith(f"{missing}."):
            raise _failed(name, error) from error
        raise ConfigError(
            f"no module {missing!r} (looked in {Path.cwd()} and Python's path)"
        ) from error
    except ConfigError as error:
        place = _failing_line(error)
        if place is None:
            raise  # raised by taskmq itself, outside user code
        raise ConfigError(f"{error} ({place})") from error
    except TaskmqError:
        raise  # an unavailable store keeps its own exit code, even during an import
    except Exception as error:
        raise _failed(name, error) from error
    except SystemExit as error:
        message = f"importing {name!r} ended the program (exit {error.code}): is it a script?"
        raise CommandFailed(message, Exit.USAGE) from error


def _failed(name: str, error: Exception) -> ConfigError:
    text, place = str(error), _failing_line(error)
    if isinstance(error, SyntaxError):
        line = (error.text or "").strip()
        text, place = error.msg, f"{_short(error.filename or '?')} line {error.lineno}: {line}"
    where = f" ({place})" if place else ""
    return ConfigError(f"importing {name!r} failed: {type(error).__name__}: {text}{where}")


def _failing_line(error: BaseException) -> str | None:
    """The failing line of user code: the last frame below the current directory, or else the last
    frame outside taskmq and the import system."""
    ours = str(Path(__file__).parents[1])
    here = str(Path.cwd())
    frames = [
        frame
        for frame in traceback.extract_tb(error.__traceback__)
        if not frame.filename.startswith((ours, "<frozen")) and "importlib" not in frame.filename
    ]
    own = [
        frame
        for frame in frames
        if frame.filename.startswith(here) and "site-packages" not in frame.filename
    ]
    if not frames:
        return None
    last = (own or frames)[-1]
    return f"{_short(last.filename)} line {last.lineno}: {last.line}"


def _short(filename: str) -> str:
    """The path relative to the current directory, if it is below it."""
    path = Path(filename)
    return str(path.relative_to(Path.cwd())) if path.is_relative_to(Path.cwd()) else filename

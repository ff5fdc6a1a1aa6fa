"""Bring a prefork child up to date with its worker.

A forked child inherits the worker's state as of its start or its last ``pool_restart``. A spawned
child is a new interpreter: it loads the app itself, and repeats the imports of each restart.
"""

from __future__ import annotations

import importlib
import json
import os
import pickle
import shutil
import sys
import tempfile
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import billiard
from kombu.utils.imports import symbol_by_name

from celery._bridge.worker import ConfigError, child_engine, spec_of
from celery.app import trace
from celery.concurrency import prefork
from celery.platforms import EX_OK

from .events import WorkerEvents

__all__ = ("Children", "load_in_child")

INHERITED = ("hostname", "task_events", "pool_cls")
NOT_IMPORTABLE = (
    "A spawned child has to import the app: assign it to a variable of a module, outside "
    "`if __name__ == '__main__'`, or set worker_pool_start_method = 'fork'"
)


class _AppSource(NamedTuple):
    """How a spawned child gets the app: by import, or else from its pickle, as in Celery."""

    spec: str | None
    pickled: bytes | None
    tasks: frozenset[str]

    @classmethod
    def of(cls, app: Any) -> _AppSource:
        spec = pickled = None
        with suppress(ConfigError):
            spec = spec_of(app, skip=["celery._state"])
        with suppress(Exception):  # the settings follow one by one
            pickled = pickle.dumps((type(app), {**app.__reduce_keys__(), "changes": {}}))
        return cls(spec, pickled, frozenset(app.tasks))

    def load(self) -> tuple[Any, bool]:
        """The app, and whether it was rebuilt. Raises `ConfigError`."""
        module, _, name = (self.spec or "").partition(":")
        if module and hasattr(importlib.import_module(module), name):
            return symbol_by_name(self.spec), False
        if self.pickled is None:
            raise ConfigError(f"the app cannot be pickled. {NOT_IMPORTABLE}")
        kind, keywords = pickle.loads(self.pickled)  # noqa: S301  # pickled by the parent process
        app = kind(**keywords)
        app.set_default()
        return app, True


class Children:
    """The state that one worker shares with its children."""

    def __init__(self, worker: Any, folder: Path | None = None) -> None:
        self._worker = worker
        self.folder = folder
        """Holds the shared files, if any are needed."""
        if worker.pool_restarts:
            self.create_folder()

    def create_folder(self) -> Path:
        """Create `folder`, unless it exists."""
        if self.folder is None:
            self.folder = Path(tempfile.mkdtemp(prefix="celery-worker-"))
        return self.folder

    def close(self) -> None:
        if self.folder is not None:
            shutil.rmtree(self.folder, ignore_errors=True)

    def reload(
        self, modules: Iterable[str], again: bool, reloader: Callable[..., Any] | None
    ) -> None:
        """Import modules here, and in every child that starts from now on."""
        for module in list(modules):
            self._import(module, again, reloader)
            if self.folder is not None:
                with (self.folder / "imports").open("a") as file:
                    print(json.dumps([module, bool(again)]), file=file)

    def _import(self, module: str, again: bool, reloader: Any = None) -> None:
        if again and module in sys.modules:
            (reloader or importlib.reload)(sys.modules[module])
        else:
            self._worker.app.loader.import_from_cwd(module)

    def factory(self) -> tuple[str, bytes]:
        """The factory path and pickled state for a spawned child. Raises `taskmq.ConfigError`."""
        worker, app = self._worker, self._worker.app
        settings = {}
        for name, value in app.conf.changes.items():
            with suppress(Exception):  # not picklable: importing the app sets it again
                settings[name] = pickle.dumps(value)
        modules = {task.__module__ for task in app.tasks.values()} - {"__main__"}
        options = {name: getattr(worker, name) for name in INHERITED}
        state = (
            _AppSource.of(app),
            settings,
            sorted(modules),
            options,
            self.folder,
            billiard.get_start_method(),
        )
        os.environ["FORKED_BY_MULTIPROCESSING"] = "1"  # libraries detect a spawned child by it
        return f"{__name__}:load_in_child", pickle.dumps(state)

    def on_child_start(self, index: int, send_to_worker: Callable[[bytes], None] | None) -> None:
        worker = self._worker
        prefork.name_process(worker.pool_start_method, index)
        is_spawned = worker.pool_start_method == "spawn"
        if is_spawned and self.folder is not None and (self.folder / "imports").exists():
            for line in dict.fromkeys((self.folder / "imports").read_text().splitlines()):
                self._import(*json.loads(line))
        worker.events.start_child(send_to_worker)
        prefork.process_initializer(worker.app, worker.hostname)

    def on_child_stop(self) -> None:
        prefork.end_child(EX_OK)


def load_in_child(state: bytes) -> Any:
    """Build the engine app in a new interpreter, from `Children.factory`."""
    source, settings, modules, options, folder, billiard_method = pickle.loads(state)  # noqa: S301  # pickled by the parent process
    app, is_rebuilt = source.load()
    app.conf.update({name: pickle.loads(data) for name, data in settings.items()})  # noqa: S301
    app.loader.init_worker()
    for module in modules:
        importlib.import_module(module)
    if is_rebuilt and (missing := source.tasks - app.tasks.keys()):
        raise ConfigError(f"no module defines the task {min(missing)!r}. {NOT_IMPORTABLE}")
    if billiard.get_start_method(allow_none=True) is None:  # for the processes that tasks start
        billiard.set_start_method(billiard_method)
    worker = SimpleNamespace(app=app, pool_restarts=False, pool_start_method="spawn", **options)
    trace.setup_worker_optimizations(app, worker.hostname)
    app._confirm_publishes()
    for fixup in app._fixups:
        if hasattr(fixup, "on_worker_init"):  # Django's connection handling
            fixup.on_worker_init(sender=worker)
    worker.children = Children(worker, folder)
    worker.events = WorkerEvents(worker)
    worker.events.prepare()
    return child_engine(app, worker.children)

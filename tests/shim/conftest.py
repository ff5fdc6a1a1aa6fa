"""Celery programs of a few lines, run as their users run them: by the ``celery`` command."""

from __future__ import annotations

import inspect
import subprocess
import textwrap
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from tests.launcher import Launcher, Process

from celery import Celery, _state
from celery._bridge import engine
from celery._bridge.native.counterpart import register_counterpart

TASKS = """
from celery import Celery
from celery.utils.log import get_task_logger

app = Celery("proj")
logger = get_task_logger(__name__)

@app.task
def add(x, y):
    return x + y
"""


@pytest.fixture
def app() -> Iterator[Celery]:
    """With one task and a store in memory, for tests of a worker's parts in this process."""
    made = Celery("t", broker="memory://", backend="rpc://", set_as_current=False)

    @made.task(name="t.add")  # type: ignore[untyped-decorator]  # Celery's carry no types
    def add(x: int, y: int) -> int:
        return x + y

    yield made
    made.close()


@pytest.fixture
def native_canvases(monkeypatch: pytest.MonkeyPatch) -> None:
    """This process stores canvases on Redis as workflows, although no worker has started yet."""
    target = "taskmq_celery.wire.redis.live_workers.LiveWorkers.can_run"
    monkeypatch.setattr(target, lambda *_: True)


@pytest.fixture(autouse=True)
def memory_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    """Apps of one process share what is in memory: not those of two tests."""
    monkeypatch.setattr(engine, "_memory_stores", {})


@pytest.fixture(autouse=True)
def tasks_of_its_own() -> Iterator[None]:
    """Every later Celery app gets a copy of each task, which would make each test slower than the
    one before. Only the tasks of imported modules stay."""
    before = set(_state._on_app_finalizers)
    yield
    _state._on_app_finalizers -= set(filter(_adds_a_local_task, _state._on_app_finalizers - before))


def _adds_a_local_task(finalizer) -> bool:
    if isinstance(finalizer, partial):
        return finalizer.func is register_counterpart
    held = inspect.getclosurevars(finalizer).nonlocals if inspect.isfunction(finalizer) else {}
    return inspect.isfunction(held.get("function")) and "<locals>" in held["function"].__qualname__


class Program(Launcher):
    """A Celery program with a store of its own."""

    def __init__(self, folder: Path) -> None:
        self.url = f"sqlite:///{folder}/jobs.db"
        settings = {"CELERY_BROKER_URL": self.url, "CELERY_RESULT_BACKEND": "rpc://"}
        super().__init__(folder, "celery", PYTHONUNBUFFERED="1", **settings)

    def add_to_tasks(self, source: str) -> None:
        """``proj.py`` with an app, a logger, a task `add`, and ``source``."""
        self.write(TASKS + textwrap.dedent(source))

    def celery(self, *arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
        """Run a command to its end."""
        return self.run_python("-m", "celery", *arguments, env=environment)

    def worker(self, *options: str, app: str = "proj", **environment: str) -> Process:
        """Start a worker; it may not be ready yet."""
        command = ["-A", app, *(["-q"] if "-q" in options else []), "worker"]
        command += [option for option in options if option != "-q"]
        return self.python("-m", "celery", *command, env=environment)

    def beat(self, *options: str, **environment: str) -> Process:
        """Start ``celery beat -l INFO``."""
        return self.start("beat", "-l", "INFO", *options, **environment)

    def start(self, *command: str, **environment: str) -> Process:
        """Start a command that goes on until it is stopped."""
        return self.python("-m", "celery", "-A", "proj", *command, env=environment)

    def taskmq(self, *command: str) -> Process:
        """Start a ``taskmq`` command that goes on until it is stopped."""
        return self.python("-m", "taskmq", *command)

    def ready_worker(self, *options: str, **more: str) -> Process:
        """A worker with ``-l INFO`` that is about to take its first job."""
        started = self.worker("-l", "INFO", *options, **more)
        started.wait_for(r" ready\.$")
        return started


@pytest.fixture
def program(tmp_path: Path) -> Iterator[Program]:
    """A Celery program with one task, ``proj.add``; nothing runs yet."""
    made = Program(tmp_path)
    made.write(TASKS)
    yield made
    made.close()

"""Worker processes as they are deployed, on any store, and what one does to them.

Tests that take ``fleet`` or ``store_url`` run on SQLite, or on each of the `STORES` that their
``stores`` marker names.
"""

import importlib.util
import itertools
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from tests.faults import failure_logs
from tests.faults.freezing import freeze
from tests.launcher import Launcher, Process
from tests.waiting import wait_for

from taskmq import App, Task
from taskmq.client.results.result import Result

APP = Path(__file__).with_name("fleet_app.py")
CONTAINER = ("unshare", "--pid", "--fork", "--kill-child", "--mount-proc")
ENDED = pytest.StashKey[set]()


def sqlite(request: pytest.FixtureRequest) -> str:
    folder: Path = request.getfixturevalue("tmp_path")
    return f"sqlite:///{folder}/jobs.db"


def redis(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue("redis_url"))


def postgres(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue("postgres_url"))


def rabbitmq(request: pytest.FixtureRequest) -> str:
    return f"{request.getfixturevalue('rabbitmq_url')}?state={sqlite(request)}"


def redis_without_lua(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue("redis_without_lua_url"))


STORES: dict[str, Callable[[pytest.FixtureRequest], str]] = {
    "sqlite": sqlite,
    "redis": redis,
    "postgres": postgres,
    "rabbitmq": rabbitmq,
    "nolua": redis_without_lua,
}
"""Functions that return the URL of an empty store, by name."""


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    marker = metafunc.definition.get_closest_marker("stores")
    if marker is not None and "store_url" in metafunc.fixturenames:
        metafunc.parametrize("store_url", marker.args or [*STORES], indirect=True)


@pytest.hookimpl(tryfirst=True)  # before the fixtures
def pytest_runtest_setup(item):
    item.stash[ENDED] = failure_logs.ended()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    if report.failed:
        root = item.config.rootpath / "build" / "failures"
        kept = failure_logs.keep(root, f"{item.nodeid}.{report.when}", item.stash.get(ENDED, set()))
        report.sections.append(("Logs and exit codes", kept))
    if report.when == "teardown":
        item.stash[ENDED] = set()
    return report


@pytest.fixture
def store_url(request: pytest.FixtureRequest) -> str:
    """An empty store."""
    return STORES[getattr(request, "param", "sqlite")](request)


class Fleet(Launcher):
    """A directory with an app in it, a store, and workers that run there."""

    def __init__(self, folder: Path, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
        self.url = url
        shutil.copy(APP, folder)
        monkeypatch.chdir(folder)
        monkeypatch.setenv("TASKMQ_TRANSPORT", url)
        super().__init__(folder)
        self.module = load(folder / APP.name)
        self.app: App = self.module.app

    def task(self, name: str) -> Task[..., Any]:
        """One of `fleet_app`, whichever of its apps has it."""
        found = self.app.tasks.find(f"fleet_app.{name}")
        found = found or self.module.coroutines.tasks.find(f"fleet_app.{name}")
        assert found is not None
        return found

    def submit(self, task: str, *args: Any) -> Result[Any]:
        return self.task(task).delay(*args)

    def start(
        self, *options: str, app: str = "app", wrapper: Sequence[str] = (), **environ: str
    ) -> Process:
        """A worker that is ready; ``wrapper`` is a command that runs it."""
        command = [sys.executable, "-m", "taskmq", "worker", "-A", f"fleet_app:{app}"]
        worker = self.launch(*wrapper, *command, *options, env=os.environ | environ)
        worker.wait_for(" ready: ")
        return worker

    def freeze(self, worker: Process) -> None:
        freeze(worker.pid, self.folder / "jobs.db")

    def wake(self) -> None:
        """Have idle workers look at the store."""
        self.app.transport.inner.acquire("wake", str(time.monotonic()), 0.001)  # type: ignore[attr-defined]  # of Store

    def pids(self, name: str, what: str) -> list[int]:
        """The processes that noted something, in no order."""
        return [int(file.name.split(".")[1]) for file in self.folder.glob(f"{name}.*.{what}")]

    def wait_until(self, name: str, what: str, times: int = 1) -> float:
        """Until it was noted so often; the instant, on the monotonic clock."""
        wait_for(lambda: len(self.pids(name, what)) >= times, f"{times} times {name} {what}")
        return time.monotonic()

    def records(self) -> list[tuple[int, int, float]]:
        """Every run of ``record``: number, process, instant on the monotonic clock."""
        lines = self.lines("records")
        return [(int(a), int(b), float(c)) for a, b, c in map(str.split, lines)]

    def longest_wait(self, since: float) -> float:
        """Seconds between two starts of ``record``, or from ``since`` to the next: as long, at
        most, as a job lay there although workers had nothing else to do."""
        starts = sorted(at for _, _, at in self.records() if at > since)
        return max((b - a for a, b in itertools.pairwise([since, *starts])), default=0.0)

    def close(self) -> None:
        super().close()
        self.module.coroutines.close()
        self.app.close()


def load(path: Path) -> ModuleType:
    spec = importlib.util.spec_from_file_location(path.stem, path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture
def fleet(tmp_path: Path, store_url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Fleet]:
    made = Fleet(tmp_path, store_url, monkeypatch)
    yield made
    made.close()


@pytest.fixture(scope="session")
def container() -> Sequence[str]:
    """A command that runs another one where its process number means nothing to us; empty where
    that is not allowed."""
    try:
        allowed = subprocess.run([*CONTAINER, "true"], capture_output=True).returncode == 0
    except OSError:
        allowed = False
    return CONTAINER if allowed else ()


@pytest.fixture
def measured(request: pytest.FixtureRequest) -> Callable[..., None]:
    """Takes figures, by name: they are printed (``-s``), and are lines of JSON in the file that
    ``PROMISES_FIGURES`` names."""

    def note(**figures: float) -> None:
        line = json.dumps({"test": request.node.name, **figures})
        print(f"\n{line}")
        if file := os.environ.get("PROMISES_FIGURES"):
            with Path(file).open("a") as stream:
                stream.write(f"{line}\n")

    return note

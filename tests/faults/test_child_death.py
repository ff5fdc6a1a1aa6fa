"""Children of a real worker die, are killed, and lose their parent."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
from tests.faults.conftest import load
from tests.launcher import Launcher, Process
from tests.services.processes import has_ended
from tests.waiting import PATIENCE, wait_for

from taskmq import App, RemoteError
from taskmq.states import JobState

APP = Path(__file__).with_name("processes_app.py")
METHODS = ("fork", "forkserver", "spawn")


class Ground(Launcher):
    """A folder with a store, the app on it, and a worker process."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setenv("TEST_FOLDER", str(folder))
        self.app: App = load(APP).app
        super().__init__(folder)

    def start(self, **settings: object) -> Process:
        """A worker that is ready to work. ``settings`` are of the configuration."""
        given = {"concurrency": 2, **settings}
        variables = {f"TASKMQ_{name.upper()}": str(value) for name, value in given.items()}
        (self.folder / "ready").unlink(missing_ok=True)
        worker = self.python(APP, env=variables)
        self.word("ready")
        return worker

    def task(self, name: str) -> Any:
        return self.app.tasks[name]

    def word(self, name: str) -> str:
        """What a task has noted, as soon as it has."""
        file = self.folder / name
        wait_for(file.exists)
        return file.read_text()

    def close(self) -> None:
        super().close()
        self.app.close()


@pytest.fixture
def ground(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Ground]:
    made = Ground(tmp_path, monkeypatch)
    yield made
    made.close()


def is_alive(pid: int) -> bool:
    return not has_ended(pid)


def parent_of(pid: int) -> int:
    return psutil.Process(pid).ppid()


@pytest.mark.extended_cases("spawn")
@pytest.mark.parametrize("method", METHODS)
def test_a_job_that_kills_its_child_ends_at_max_deliveries_and_affects_no_other(
    ground: Ground, method: str
) -> None:
    worker = ground.start(start_method=method)
    neighbours = [ground.task("pid").delay() for _ in range(50)]
    culprit = ground.task("die").delay()
    neighbours += [ground.task("pid").delay() for _ in range(50)]
    with pytest.raises(RemoteError) as failed:
        culprit.get(PATIENCE)
    pids = {result.get(PATIENCE) for result in neighbours}
    assert failed.value.reason == "worker_lost"
    assert (ground.folder / "deaths").read_text().split() == ["0", "1", "2"]
    assert ground.word("failures") == f"{worker.pid} WorkerLost 2\n"
    assert worker.pid not in pids
    for result in neighbours:
        assert result.record.history == ()
    assert worker.poll() is None
    inner = ground.task("submit").delay().get(PATIENCE)  # a child uses the store as anybody does
    assert ground.app.result(inner).get(PATIENCE) > 0


def test_a_child_that_is_killed_from_outside_is_replaced_and_its_job_runs_again(
    ground: Ground,
) -> None:
    ground.start()
    job = ground.task("hold").delay("a")
    first = int(ground.word("a-runs"))
    os.kill(first, signal.SIGKILL)
    wait_for(lambda: int(ground.word("a-runs")) != first)
    (ground.folder / "a-may-end").touch()
    assert job.get(PATIENCE) == "a"
    assert job.record.reclaims == 1
    assert int(ground.word("a-runs")) != first


@pytest.mark.extended_cases("forkserver")
@pytest.mark.parametrize("method", METHODS)
def test_children_do_not_outlive_their_worker(ground: Ground, method: str) -> None:
    worker = ground.start(start_method=method)
    ground.task("sleep").delay("a", 10 * PATIENCE)
    busy = int(ground.word("a-runs"))
    children = [int(f.name.removeprefix("child-")) for f in ground.folder.glob("child-*")]
    fork_server = parent_of(busy)
    worker.send(signal.SIGKILL)
    wait_for(lambda: not any(map(is_alive, [*children, fork_server])))
    assert busy in children


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_a_worker_whose_fork_server_is_killed_makes_another(ground: Ground, method: str) -> None:
    ground.start(start_method=method)
    job = ground.task("hold").delay("a")
    first = int(ground.word("a-runs"))
    os.kill(parent_of(first), signal.SIGKILL)
    wait_for(lambda: int(ground.word("a-runs")) != first)
    (ground.folder / "a-may-end").touch()
    assert job.get(PATIENCE) == "a"
    assert job.record.reclaims == 1


def test_a_job_that_outlasts_the_grace_period_runs_elsewhere_at_once(ground: Ground) -> None:
    first = ground.start(shutdown_timeout=0.5, lease=60)
    job = ground.task("hold").delay("a")
    ground.word("a-runs")
    second = ground.start(lease=60)
    (ground.folder / "a-runs").unlink()
    began = time.monotonic()
    first.terminate()
    ground.word("a-runs")
    assert time.monotonic() - began < 10.0  # its lease has 50 s to go
    (ground.folder / "a-may-end").touch()
    first.exit_code()
    assert "1 interrupted" in first.output
    assert second.poll() is None
    assert job.get(PATIENCE) == "a"
    assert (job.record.reclaims, job.record.attempt) == (0, 1)


def test_ctrl_c_at_a_terminal_lets_children_finish(ground: Ground) -> None:
    worker = ground.start()
    job = ground.task("sleep").delay("a", 0.5)
    ground.word("a-runs")
    worker.send_to_group(signal.SIGINT)
    worker.exit_code()
    assert "1 succeeded" in worker.output
    assert job.state is JobState.SUCCEEDED


def test_children_that_cannot_start_end_the_worker_with_a_reason(
    ground: Ground, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TASKMQ_START_METHOD", "spawn")
    monkeypatch.setenv("TASKMQ_TRANSPORT", "memory://")
    code = "from taskmq import App, Config\nfrom taskmq.worker import Worker\n"
    code += "Worker(App(Config.from_env(pool='processes', concurrency=1))).run_until_idle()"
    ended = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=False
    )
    assert ended.returncode == 1
    assert "a child process cannot import the app" in ended.stderr

"""A worker with the processes pool, in the test's main thread: as a program would run it."""

import gc
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from tests.waiting import PATIENCE, wait_for

from taskmq import App, Config, ConfigError, JobState, current_task
from taskmq.worker import Worker, WorkerHook


class Meanwhile(WorkerHook):
    """Runs something beside the worker, and stops it then. Its thread begins when the children
    have begun, as threads of a program should."""

    def __init__(self, what: Callable[[Worker], None]) -> None:
        self.errors: list[BaseException] = []
        self._what = what

    def on_ready(self, worker: Worker) -> None:
        self._thread = threading.Thread(target=self._run, args=(worker,))
        self._thread.start()

    def _run(self, worker: Worker) -> None:
        try:
            self._what(worker)
        except BaseException as error:
            self.errors.append(error)
        finally:
            worker.stop()

    def on_stop(self, worker: Worker, report: Any) -> None:
        self._thread.join()


def run_with(worker_app: App, what: Callable[[Worker], None], **config: Any) -> None:
    hook = Meanwhile(what)
    Worker(worker_app, hook=hook, config=worker_app.config.replace(**config)).run()
    for error in hook.errors:
        raise error


@pytest.fixture
def app(tmp_path: Path) -> App:
    url = f"sqlite:///{tmp_path}/jobs.db"
    app = App(Config(transport=url, pool="processes", start_method="fork", concurrency=2))

    @app.task(name="pid")
    def pid() -> int:
        return os.getpid()

    @app.task(name="meet")
    def meet(count: int) -> None:
        """Returns when so many of these run at once."""
        (tmp_path / f"here-{os.getpid()}").touch()
        wait_for(lambda: len(list(tmp_path.glob("here-*"))) >= count)

    @app.task(name="sleep")
    def sleep(seconds: float) -> None:
        (tmp_path / "sleeps").touch()
        time.sleep(seconds)

    return app


def test_drains_a_queue(app: App) -> None:
    results = app.tasks["pid"].submit_many([()] * 300)
    report = Worker(app).run_until_idle(PATIENCE)
    assert report.succeeded == 300
    assert os.getpid() not in {result.get() for result in results}


def test_a_childs_collector_leaves_shared_objects_alone(app: App) -> None:
    """It writes to each object that it visits, which would copy the worker's memory."""
    shared: list[object] = []

    @app.task(name="visits_shared")
    def visits_shared() -> bool:
        return any(each is shared for each in gc.get_objects())

    result = visits_shared.delay()
    assert visits_shared()
    Worker(app).run_until_idle(PATIENCE)
    assert result.get() is False


CYCLE_WITH_A_FILE = """
import gc
from taskmq import App, Config
from taskmq.worker import Worker

class Log:
    def __init__(self):
        self.file, self.cycle = open("log", "w"), self

    def __del__(self):
        self.file.close()

log = Log()
app = App(Config(transport="sqlite:///jobs.db", pool="processes", start_method="fork"))
Worker(app).run_until_idle(60)
log.file.write(f"visited: {any(each is log for each in gc.get_objects())}")
del log
"""


def test_the_workers_collector_visits_shared_objects_only_at_exit(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", CYCLE_WITH_A_FILE], cwd=tmp_path, check=True)
    assert (tmp_path / "log").read_text() == "visited: False"


def test_slots_can_be_resized_while_the_worker_runs(app: App) -> None:
    def grow(worker: Worker) -> None:
        assert worker.grow(2) == 4
        jobs = app.tasks["meet"].submit_many([(4,)] * 4)
        assert [job.wait(PATIENCE) for job in jobs] == [JobState.SUCCEEDED] * 4
        assert worker.shrink(3) == 1
        with pytest.raises(ConfigError, match="at least 1 slot"):
            worker.shrink()
        assert app.tasks["pid"].delay().get(PATIENCE)

    run_with(app, grow)


def test_a_suspended_pool_has_no_children_and_loses_no_job(app: App) -> None:
    def suspend(worker: Worker) -> None:
        worker.suspend_pool()
        wait_for(lambda: not worker.children())
        assert worker.is_pool_suspended
        for _ in range(20):
            job = app.tasks["pid"].delay()
            worker.suspend_pool()  # before, while or after the job is dispatched
            assert job.get(PATIENCE) != os.getpid()

    run_with(app, suspend)


def test_a_pool_of_threads_cannot_be_suspended(app: App) -> None:
    with pytest.raises(ConfigError, match="no child processes"):
        run_with(app, Worker.suspend_pool, pool="threads")


def test_the_pool_autoscales_with_the_load(app: App) -> None:
    def load(worker: Worker) -> None:
        jobs = app.tasks["meet"].submit_many([(3,)] * 3)
        assert [job.wait(PATIENCE) for job in jobs] == [JobState.SUCCEEDED] * 3

    run_with(app, load, autoscale=(1, 3))


def test_a_revoke_with_terminate_kills_the_running_job(app: App, tmp_path: Path) -> None:
    def terminate(worker: Worker) -> None:
        job = app.tasks["sleep"].delay(60)
        while not (tmp_path / "sleeps").exists():
            time.sleep(0.002)
        assert job.revoke(terminate=True)
        assert job.wait(PATIENCE) is JobState.REVOKED
        assert app.tasks["pid"].delay().get(PATIENCE)

    run_with(app, terminate)


def test_a_revoked_job_in_a_child_is_asked_to_stop(app: App, tmp_path: Path) -> None:
    @app.task(name="obey")
    def obey() -> None:
        (tmp_path / "obeys").touch()
        while True:
            time.sleep(0.005)
            current_task().check_cancelled()

    def revoke(worker: Worker) -> None:
        job = obey.delay()
        while not (tmp_path / "obeys").exists():
            time.sleep(0.002)
        job.revoke()
        assert job.wait(PATIENCE) is JobState.REVOKED

    run_with(app, revoke)

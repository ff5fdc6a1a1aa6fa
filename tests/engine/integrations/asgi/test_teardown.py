"""Real workers of each pool: lifespan, and dependency teardown after every outcome."""

import os
import sys
from pathlib import Path

import pytest
from tests.launcher import Process
from tests.waiting import PATIENCE, wait_for, whole_lines

from taskmq import App, Config, JobState

pytestmark = pytest.mark.integration

PROJECT = Path(__file__).parent / "project"
GREEN = "from gevent import monkey; monkey.patch_all(); import taskmq.__main__ as m; m.main()"
COMMANDS = {
    "fastapi": ["-m", "taskmq", "worker", "--app", "with_fastapi:app", "-Q", "high"],
    "litestar": ["-m", "litestar", "--app", "with_litestar:web", "workers", "run", "--queue=high"],
}


def worker(folder, framework, pool, **variables):
    pool, _, start_method = pool.partition("+")
    command = [*COMMANDS[framework], "--concurrency", "2" if pool == "processes" else "20"]
    command += ["--start-method", start_method] if start_method else []
    if pool == "gevent":
        command = ["-c", GREEN, "worker", "--app", f"with_{framework}:app", "-Q", "high"]
    variables |= {"PYTHONPATH": str(PROJECT), "TASKMQ_POOL": pool}
    variables["TASKMQ_TRANSPORT"] = f"sqlite:///{folder}/jobs.db"
    variables["INTERRUPTS"] = "yes" if pool in ("processes", "gevent") else ""
    (folder / "events").touch()
    return Process([sys.executable, *command], cwd=folder, env=os.environ | variables)


@pytest.mark.pairs("framework", "pool")
@pytest.mark.parametrize("framework", COMMANDS)
@pytest.mark.parametrize(
    "pool", ["asyncio", "threads", "solo", "processes+fork", "processes+spawn", "gevent"]
)
def test_teardown_runs_after_every_outcome(tmp_path, framework, pool):
    def events():
        assert process.poll() in (None, 0)
        return whole_lines(tmp_path / "events")

    def submit(name, mode, **options):
        return app.call(name, mode).options(queue="high", **options).submit()

    app = App(Config(transport=f"sqlite:///{tmp_path}/jobs.db"))
    with app, worker(tmp_path, framework, pool) as process:
        expected, revoked = [], []
        for name in ["plain", "coroutine"] if pool == "asyncio" else ["plain"]:
            revoked.append(submit(name, "wait"))
            expected += [
                (submit(name, "succeed"), JobState.SUCCEEDED, "ok"),
                (submit(name, "fail"), JobState.FAILED, "ValueError"),
                (submit(name, "wait", timeout=1), JobState.FAILED, "SoftTimeLimit"),
                (revoked[-1], JobState.REVOKED, "JobCancelled"),
            ]
        for job in revoked:
            wait_for(lambda job=job: f"{job.id} started" in events())
            job.revoke()
        for job, state, seen in expected:
            assert job.wait(PATIENCE) is state
            closed = [line for line in events() if line.startswith(job.id) and "closed" in line]
            assert closed == [f"{job.id} session closed: {seen}", f"{job.id} file closed: {seen}"]
        assert expected[0][0].get() == ["file", "session"]
        process.terminate()
        assert process.wait(PATIENCE) == 0
    count = 2 if pool.startswith("processes") else 1
    assert (events().count("startup"), events().count("shutdown")) == (count, count)
    assert (events()[0], events()[-1]) == ("startup", "shutdown")


@pytest.mark.pairs("framework", "pool")
@pytest.mark.parametrize("framework", COMMANDS)
@pytest.mark.parametrize("pool", ["asyncio", "processes+fork"])
def test_a_failed_startup_stops_the_worker(tmp_path, framework, pool):
    with worker(tmp_path, framework, pool, FAIL_STARTUP="yes") as process:
        assert process.exit_code() != 0
    assert "startup failed: OSError: the database is down" in process.output

"""Producers and workers, with what Windows lacks hidden from them."""

import os
import subprocess
import sys

import pytest
from tests.launcher import Process
from tests.waiting import PATIENCE
from tests.windows.posix_names import HIDE

pytestmark = pytest.mark.real_start


NATIVE = """
from taskmq import App, Config
app = App(Config(transport=URL, spool="spool.db"))
"""
CELERY = """
from celery import Celery
app = Celery("tasks", broker=URL, backend="rpc://")
"""
TASK = """
@app.task
def add(x, y):
    return x + y
"""


@pytest.mark.parametrize(
    ("command", "store", "pool"),
    [
        ("taskmq", "sqlite", "threads"),
        ("taskmq", "redis", "solo"),
        ("taskmq", "postgres", "threads"),
        pytest.param("celery", "sqlite", "solo", marks=pytest.mark.extended),
        pytest.param("celery", "redis", "threads", marks=pytest.mark.extended),
        ("celery", "redis", "prefork"),
        ("celery", "rabbitmq", "solo"),
    ],
)
def test_a_task_is_sent_and_run(request, tmp_path, command, store, pool):
    url = "sqlite:///jobs.db" if store == "sqlite" else request.getfixturevalue(f"{store}_url")
    (tmp_path / "sitecustomize.py").write_text(HIDE)
    program = NATIVE if command == "taskmq" else CELERY
    (tmp_path / "tasks.py").write_text(program.replace("URL", repr(url)) + TASK)
    environment = {**os.environ, "PYTHONPATH": str(tmp_path), "XDG_STATE_HOME": str(tmp_path)}
    environment = {name: value for name, value in environment.items() if "COVERAGE" not in name}
    where = {"cwd": tmp_path, "env": environment}
    worker = [sys.executable, "-m", command, "-A", "tasks", "worker", "--pool", pool]
    call = f"import os, tasks; print(hasattr(os, 'fork'), tasks.add.delay(1, 2).get({PATIENCE}))"
    with Process(worker, **where) as process:
        assert subprocess.check_output([sys.executable, "-c", call], **where) == b"False 3\n"
        assert process.stop() == 0

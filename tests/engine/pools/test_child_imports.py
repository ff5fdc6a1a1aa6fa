"""A child process imports the app as the worker did, or the job does not run."""

import textwrap

import pytest
from tests.waiting import PATIENCE

from taskmq import App, Config, JobState

APP = """
import os, sys
from taskmq import App, Config, Middleware
from taskmq.worker import Worker, WorkerHook

app = App(Config(transport="sqlite:///" + os.path.abspath("jobs.db"), concurrency=1))
"""
TASK = """
@app.task(name="where")
def where():
    return [os.getpid(), IMPORTED_BY]

IMPORTED_BY = os.getpid()
"""
GUARD = "if __name__ == '__main__':\n"
RUN = "Worker(app).run()\n"
TASKS_APART = {"core.py": APP, "tasks.py": "from core import *\n" + TASK}


@pytest.fixture
def job(launcher):
    with App(Config(transport=f"sqlite:///{launcher.folder}/jobs.db")) as app:
        yield app.task(name="where", timeout=600)(lambda: None).delay()


def start(launcher, files, *command):
    for name, text in files.items():
        launcher.write(textwrap.dedent(text), name)
    return launcher.python(*command)


def assert_imported_afresh(job, worker):
    pid, importer = job.get(PATIENCE)
    assert pid == importer != worker.pid


@pytest.mark.parametrize("pool", [(), ("--pool", "processes")], ids=["default", "named"])
@pytest.mark.parametrize("path", ["main", "main:holder.app"])
def test_a_child_loads_the_app_of_the_command(launcher, job, pool, path):
    main = "import types, tasks\napp = tasks.app\nholder = types.SimpleNamespace(app=app)\n"
    command = ("-m", "taskmq", "worker", "-A", path, *pool)
    assert_imported_afresh(job, start(launcher, {**TASKS_APART, "main.py": main}, *command))


@pytest.mark.parametrize(
    "files",
    [
        {"run.py": f"{APP}{TASK}{GUARD}    {RUN}"},
        {**TASKS_APART, "run.py": f"from tasks import *\nopen('ran', 'x')\n{RUN}"},
        {**TASKS_APART, "run.py": f"{GUARD}    from tasks import *\n    {RUN}"},
    ],
    ids=["guarded_script", "script_without_guard", "imports_under_the_guard"],
)
def test_a_child_finds_the_app_of_a_script(launcher, job, files):
    assert_imported_afresh(job, start(launcher, files, "run.py"))


@pytest.mark.parametrize(
    ("files", "text"),
    [
        ({"run.py": f"{APP}{TASK}{RUN}"}, "cannot import the app"),
        ({"run.py": "import serve", "serve.py": f"{APP}{TASK}{RUN}"}, "starts a worker"),
        ({"core.py": APP, "run.py": f"from core import *\n{TASK}{RUN}"}, "lacks task 'where'"),
        (
            {
                "run.py": f"{APP}{TASK}class Tenants(Middleware): ...\n"
                f"{GUARD}    app.add_middleware(Tenants())\n    {RUN}"
            },
            "lacks Tenants",
        ),
        (
            {
                "run.py": f"{APP}{TASK}class Client(WorkerHook):\n"
                "    def on_child_start(self, app): ...\n"
                f"{GUARD}    app.add_hook(Client())\n    {RUN}"
            },
            "lacks Client",
        ),
        (
            {
                "run.py": f"{APP.replace('jobs.db', '%s.db')}{TASK}{GUARD}    {RUN}".replace(
                    '"%s.db"', '"jobs.db" if __name__ == "__main__" else "other.db"'
                )
            },
            "lacks the store",
        ),
    ],
    ids=["no_guard", "worker_at_import", "task", "middleware", "hook", "store"],
)
def test_a_job_is_parked_if_a_child_would_not_have_the_same_app(launcher, job, files, text):
    worker = start(launcher, files, "run.py")
    worker.wait_for(f"is parked.*{text}")
    assert job.state is not JobState.SUCCEEDED
    assert worker.poll() is None


def test_a_file_of_the_project_does_not_hide_the_standard_library(launcher, job):
    files = {"proj.py": APP + TASK, "selectors.py": "raise SystemExit('hidden')"}
    program = (
        "import sys; sys.path.pop(0); from taskmq.cli.main import main; import asyncio; main()"
    )
    worker = start(launcher, files, "-c", program, "worker", "-A", "proj")
    assert_imported_afresh(job, worker)


DJANGO = {
    "settings.py": """
        SECRET_KEY = "test"
        INSTALLED_APPS = ["django.contrib.contenttypes", "taskmq.integrations.django"]
        TASKMQ = {"APP": "jobs:app"}
    """,
    "jobs.py": APP.replace("App(", "DjangoApp(lambda: ").replace(
        "import os, sys",
        "import os\nfrom django.contrib.contenttypes.models import ContentType\n"
        "from taskmq.integrations.django import DjangoApp",
    )
    + TASK,
}
LITESTAR = """
from litestar import Litestar
from taskmq.integrations.litestar import QueuePlugin

def create_app() -> Litestar:
    return Litestar([], plugins=[QueuePlugin(app)])
"""
FASTAPI = """
from fastapi import FastAPI
from taskmq.integrations.fastapi import setup_taskmq

api = FastAPI()
setup_taskmq(api, app, run_worker=True)
"""


@pytest.mark.parametrize(
    ("files", "command"),
    [
        (DJANGO, "django taskmq worker --settings settings"),
        ({"web.py": APP + TASK + LITESTAR}, "litestar --app web:create_app workers run"),
        ({"web.py": APP + TASK + FASTAPI}, "uvicorn web:api --uds web.sock"),
    ],
    ids=["django", "litestar_factory", "inside_fastapi"],
)
def test_a_child_loads_the_app_of_a_framework(launcher, job, files, command):
    assert_imported_afresh(job, start(launcher, files, "-m", *command.split()))

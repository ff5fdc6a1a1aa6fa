"""examples/litestar, installed outside the checkout, under uvicorn with a real worker."""

import shutil
import socket
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from tests.install.sandbox import Sandbox
from tests.launcher import Process
from tests.waiting import PATIENCE, wait_for

pytestmark = pytest.mark.integration

TOP = Path(__file__).parents[4]
WORKER = "litestar workers run --queue high --concurrency 20"


@contextmanager
def running(sandbox, command, **options):
    program, *words = command.split()
    options |= {"cwd": sandbox.folder, "env": sandbox.variables}
    with Process([sandbox.bin / program, *words], **options) as process:
        yield process
        process.stop()


@pytest.mark.extended
def test_the_installed_example_runs_a_job(tmp_path, redis_url):
    sandbox = Sandbox(shutil.copytree(TOP / "examples" / "litestar", tmp_path / "litestar"))
    core = f"{TOP / 'taskmq_core'}[redis]"
    sandbox.install("uv", "--refresh-package=taskmq-py", core, "-r", "requirements.txt")
    sandbox.variables["TASKMQ_TRANSPORT"] = redis_url
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url, descriptor = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
        server = running(sandbox, f"uvicorn --fd {descriptor} app:app", pass_fds=[descriptor])
        with server, httpx.Client(base_url=url, timeout=PATIENCE, trust_env=False) as client:
            job_id = client.post("/reports/3").json()["job"]

            def job():
                return client.get(f"/jobs/{job_id}").json()

            assert job() == {"state": "QUEUED", "progress": None, "result": None}
            with running(sandbox, WORKER) as worker:
                assert wait_for(lambda: job()["progress"])["pages"] == 3
                assert wait_for(lambda: job()["result"]) == "3 pages"
                assert client.get("/health").json()["queues"]["high"]["workers"] == 1
            assert worker.poll() == 0
            assert client.get("/jobs/unknown").status_code == 404
    report = sandbox.folder / "reports" / f"{job_id}.txt"
    assert report.read_text() == "page 1\npage 2\npage 3\n"

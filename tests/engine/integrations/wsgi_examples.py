"""Install an example outside the checkout, and follow a job through gunicorn and a worker."""

import json
import shutil
import socket
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

from tests.launcher import Process
from tests.waiting import PATIENCE, wait_for

ROOT = Path(__file__).parents[3]
UV = Path(sys.executable).with_name("uv")


class WsgiExample:
    def __init__(self, name, folder):
        self.folder = shutil.copytree(ROOT / "examples" / name, folder / name)
        self.python = folder / "venv" / "bin" / "python"
        subprocess.run([UV, "venv", "-q", "--python", sys.executable, folder / "venv"], check=True)
        install = [UV, "pip", "install", "-q", "--python", self.python]
        packages = ["--refresh-package=taskmq-py", f"{ROOT / 'taskmq_core'}[redis]"]
        subprocess.run([*install, *packages, "-r", "requirements.txt"], cwd=self.folder, check=True)

    @contextmanager
    def running(self, *arguments, pass_fds=()):
        with Process([self.python, *arguments], cwd=self.folder, pass_fds=pass_fds) as process:
            yield
            assert process.stop() == 0

    def check_report(self, wsgi_app, worker):
        """Request a report, then start the worker and watch the progress and the result."""
        with socket.create_server(("127.0.0.1", 0)) as listener:
            url, descriptor = f"http://127.0.0.1:{listener.getsockname()[1]}", listener.fileno()
            server = ["-m", "gunicorn", "--preload", "--workers=2", f"--bind=fd://{descriptor}"]
            with self.running(*server, wsgi_app, pass_fds=[descriptor]):
                job_url = f"{url}/jobs/{_request(f'{url}/reports/3', 'POST')['job']}"
                assert _request(job_url) == {"state": "QUEUED", "progress": None, "result": None}
                with self.running(*worker):
                    assert wait_for(lambda: _request(job_url)["progress"])["pages"] == 3
                    assert wait_for(lambda: _request(job_url)["result"]) == "3 pages"
                assert _request(job_url)["progress"] == {"page": 3, "pages": 3}


def _request(url, method="GET"):
    request = Request(url, method=method)  # noqa: S310  # always loopback
    with build_opener(ProxyHandler({})).open(request, timeout=PATIENCE) as response:
        return json.load(response)

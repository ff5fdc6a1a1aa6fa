"""Deployments of ``canvas_app.py``: workers and clients as processes, on real brokers."""

import json
import os
import signal
import subprocess
import sys
import textwrap
from contextlib import suppress
from pathlib import Path

import pytest

PRELUDE = "from canvas_app import *\ndef show(value): print(json.dumps(value))\n"
QUIET = ["--without-gossip", "--without-mingle", "--without-heartbeat"]


class Deployment:
    def __init__(self, folder, settings):
        self._folder, self._workers = folder, []
        self._environment = {
            **os.environ,
            "HOME": str(folder),
            "APP_FOLDER": str(folder),
            "APP_SETTINGS": json.dumps(settings),
        }

    def _environment_with(self, celery):
        """``celery`` is the folder of the real Celery, or ``None`` for the shim."""
        folders = [Path(__file__).parent, *([celery] if celery else [])]
        return self._environment | {"PYTHONPATH": os.pathsep.join(map(str, folders))}

    def worker(self, *options, celery=None):
        name = f"w{len(self._workers)}"
        command = [sys.executable, "-m", "celery", "-q", "-A", "canvas_app", "worker", "-n", name]
        self._workers.append(
            subprocess.Popen(
                [*command, *QUIET, *(options or ["-P", "solo"])],
                cwd=self._folder,
                env=self._environment_with(celery),
                start_new_session=True,
            )
        )

    def ask(self, code, celery=None):
        """Run client code, and return the value that it passes to ``show``."""
        output = subprocess.check_output(
            [sys.executable, "-c", PRELUDE + textwrap.dedent(code)],
            cwd=self._folder,
            env=self._environment_with(celery),
            timeout=100,
        )
        return json.loads(output.splitlines()[-1])

    def close(self):
        for worker in self._workers:
            with suppress(ProcessLookupError):
                os.killpg(worker.pid, signal.SIGKILL)
            worker.wait()


@pytest.fixture
def deploy(request, tmp_path, redis_url):
    """``deploy("rabbitmq", "django-db", **settings)``"""
    results = tmp_path / "results"
    results.mkdir()
    backends = {"redis": redis_url, "file": f"file://{results}", "rpc": "rpc://"}
    backends["sqlite"] = f"sqlite:///{results}/jobs.db"

    def make(broker, backend, **settings):
        settings["broker_url"] = request.getfixturevalue(f"{broker}_url")
        settings["result_backend"] = backends.get(backend, backend)
        made = Deployment(tmp_path, settings)
        request.node.addfinalizer(made.close)
        if backend == "django-db":
            made.ask("from django.core import management; show(management.call_command('migrate'))")
        return made

    return make

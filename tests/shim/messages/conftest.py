"""Deployments of ``canvas_app.py``: workers and clients as processes, on real brokers."""

import json
import os
import textwrap
from pathlib import Path

import pytest
from tests.launcher import Launcher

PRELUDE = "from canvas_app import *\ndef show(value): print(json.dumps(value))\n"
QUIET = ["--without-gossip", "--without-mingle", "--without-heartbeat"]


def module_path(celery):
    """``celery`` is the folder of the real Celery, or ``None`` for the shim."""
    folders = [Path(__file__).parent, *([celery] if celery else [])]
    return {"PYTHONPATH": os.pathsep.join(map(str, folders))}


class CanvasApp(Launcher):
    def worker(self, *options, celery=None):
        command = ["celery", "-q", "-A", "canvas_app", "worker", "-n", f"w{len(self.processes)}"]
        self.python("-m", *command, *QUIET, *(options or ["-P", "solo"]), env=module_path(celery))

    def ask(self, code, celery=None):
        """Run client code, and return the value that it passes to ``show``."""
        return super().ask(PRELUDE + textwrap.dedent(code), module_path(celery), timeout=100)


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
        variables = {"HOME": tmp_path, "APP_FOLDER": tmp_path, "APP_SETTINGS": json.dumps(settings)}
        made = CanvasApp(tmp_path, "celery", **variables)
        request.node.addfinalizer(made.close)
        if backend == "django-db":
            made.ask("from django.core import management; show(management.call_command('migrate'))")
        return made

    return make

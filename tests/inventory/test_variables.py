"""Environment variables that no option stands for."""

import os
import re
import signal
import socket
import subprocess
import sys

import pytest
from tests.waiting import PATIENCE

shows = pytest.mark.shows


def python(site, *arguments, **environment):
    return subprocess.run(
        [sys.executable, *arguments],
        cwd=site.folder,
        env={**site.environment, **environment},
        capture_output=True,
        text=True,
        timeout=PATIENCE,
        check=False,
    )


@shows("variable:C_FORCE_ROOT")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root is refused")
def test_root_accepts_pickle_only_when_forced(deploy):
    site = deploy(accept_content=["json", "pickle"])
    site.environment.pop("C_FORCE_ROOT", None)
    refused = site.start("-A", "proj", "worker", "-P", "solo")
    assert refused.exit_code() == 1
    assert "C_FORCE_ROOT" in refused.output
    site.worker("-P", "solo", C_FORCE_ROOT="1")
    assert site.client("echo.apply_async([1], serializer='pickle').get(60)") == 1


@shows("variable:C_WNOCONF")
@pytest.mark.parametrize(("value", "warns"), [("1", True), ("no", False), (None, False)])
def test_missing_configuration_module_warns_on_request(deploy, value, warns):
    code = "from celery import current_app; current_app.conf.broker_url"
    done = python(deploy(), "-c", code, **({"C_WNOCONF": value} if value else {}))
    assert (done.returncode, "NotConfigured" in done.stderr) == (0, warns)


@shows("variable:NOSETPS")
@pytest.mark.parametrize("value", ["", "1"])
def test_process_title_can_be_left_alone(deploy, value):
    site = deploy()
    recorder = "def setproctitle(title):\n    import proj\n    proj.note('title', title)"
    (site.folder / "setproctitle.py").write_text(recorder)
    site.worker(NOSETPS=value)
    site.client("echo.delay().get(60)")
    assert any("celeryd: w@test" in title for title in site.notes("title")) == (not value)


def evaluate_in_debugger(address, expression):
    with socket.create_connection(address, PATIENCE) as connection:
        connection.sendall(f"p 'value=%s' % ({expression})\ncontinue\n".encode())
        with connection.makefile() as lines:
            return next(line for line in lines if "value=" in line).split("value=")[1].strip("'\n")


@shows("variable:CELERY_RDB_HOST", "variable:CELERY_RDB_PORT", "variable:CELERY_RDBSIG")
def test_usr2_opens_the_remote_debugger_at_the_given_address(deploy):
    with socket.create_server(("127.0.0.2", 0)) as probe:
        host, port = probe.getsockname()
    site = deploy()
    variables = {"CELERY_RDB_HOST": host, "CELERY_RDB_PORT": str(port), "CELERY_RDBSIG": "1"}
    worker = site.worker("-P", "solo", **variables)
    site.client("result = block.delay()")
    site.notes("gate", 1)
    worker.send(signal.SIGUSR2)
    found = int(worker.wait_for_output(rf"{host} (\d+)")[1])
    assert port <= found < port + 100
    assert evaluate_in_debugger((host, found), "__import__('os').getpid()") == str(worker.pid)
    site.open_gate()
    site.client("result.get(60)")


@shows("variable:EVENTLET_NOBLOCK")
def test_eventlet_interrupts_a_blocking_task(deploy):
    site = deploy("""
        @app.task(name="spin")
        def spin():
            until = time.monotonic() + 30
            try:
                while time.monotonic() < until:
                    pass
            except RuntimeError as error:
                note("interrupted", str(error))
    """)
    site.worker("-P", "eventlet", EVENTLET_NOBLOCK="5")
    site.client("spin.delay()")
    assert "Blocking detector" in site.notes("interrupted", 1)[0]


USES_WORKER = """
import logging, os, pytest

@pytest.fixture
def celery_config():
    return {"broker_url": os.environ["URL"], "result_backend": os.environ["URL"]}

def test_it(celery_app, celery_worker):
    assert celery_worker.loglevel == logging.DEBUG
"""


@pytest.mark.parametrize(
    ("variables", "outcome"),
    [
        pytest.param({}, "1 passed", marks=shows("variable:WORKER_LOGLEVEL")),
        pytest.param(
            {"NO_WORKER": "1"}, "did not yield|NoneType", marks=shows("variable:NO_WORKER")
        ),
    ],
)
def test_pytest_plugin_starts_its_worker_as_configured(deploy, variables, outcome):
    site = deploy()
    (site.folder / "test_it.py").write_text(USES_WORKER)
    variables = {"URL": site.redis_url, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", **variables}
    arguments = "-m", "pytest", "-p", "celery.contrib.pytest", "test_it.py"
    done = python(site, *arguments, WORKER_LOGLEVEL="debug", **variables)
    assert re.search(outcome, done.stdout), done.stdout

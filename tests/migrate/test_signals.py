"""Handlers of logging and lifecycle signals: what is marked, and when the converted ones run."""

import re
import sys

import pytest
from tests.launcher import run_command
from tests.migrate.tools import migrate

pytestmark = pytest.mark.system

APP = "from celery import Celery, signals\n\napp = Celery(broker='memory://')\n\n\n"
NATIVE_APP = """import handlers
from taskmq import App, Config

app = App(Config(transport="sqlite:///jobs.db"))


@app.task(name="greet")
def greet():
    handlers.work()
"""
LIFECYCLE = """import os
from celery import signals
from celery.signals import worker_init, worker_process_init, worker_ready


def note(text):
    print(text, flush=True)


def work():
    note("job")


@signals.celeryd_init.connect
def first(**_):
    note("celeryd_init")


@worker_init.connect
def start(sender=None, conf=None, instance=None, **kwargs):
    note("init")
    raise RuntimeError("logged, as in Celery")


@worker_ready.connect(weak=False)
def ready(sender, **_):
    note("ready")


def connect_later():
    def child(**_):
        note("child")

    worker_process_init.connect(child, weak=False, dispatch_uid="child")


connect_later()
connect_later()
signals.beat_init.connect(lambda **_: note("beat"), weak=False)
signals.beat_init.connect(lambda **_: note("collected, as in Celery"))


@signals.worker_process_shutdown.connect
def child_gone(pid, **kwargs):
    note(f"gone:{pid == os.getpid()}")


@signals.worker_shutdown.connect(dispatch_uid="stop")
def stop(*, sender, **_):
    note("stop")
"""
AFTER_SETUP = """import logging
from celery.app.log import TaskFormatter
from celery.signals import after_setup_logger, after_setup_task_logger
from celery.utils.log import get_task_logger

logger = get_task_logger(__name__)


def work():
    logger.info("from a task logger")
    logging.getLogger("library").info("from a library")


def restyle(logger, loglevel, **kwargs):
    logger.handlers[0].setFormatter(logging.Formatter(f"root {loglevel} %(message)s"))


after_setup_logger.connect(restyle)


@after_setup_task_logger.connect
def restyle_tasks(logger, **kwargs):
    for handler in logger.handlers:
        handler.setFormatter(TaskFormatter("task %(task_name)s %(message)s"))
"""
OWN_SETUP = """import logging
from celery.signals import after_setup_logger, setup_logging


def work():
    logging.getLogger("shop").debug("working")
    logging.getLogger("library").info("not wanted")


@setup_logging.connect
def configure(*args, **kwargs):
    logging.getLogger("shop").addHandler(logging.StreamHandler())
    logging.getLogger("shop").setLevel("DEBUG")
    logging.getLogger("shop").debug("configured")


after_setup_logger.connect(lambda logger, **_: logger.error("not sent"), weak=False)
"""
WORKER = "worker --until-idle -c 1 --pool"


def native(text: str) -> str:
    """One file, moved, of which a second run leaves everything."""
    run = migrate({"shop.py": text}, to="native")
    assert migrate(run.files, to="native").files == run.files
    return run.text


def run(folder, handlers, command):
    """Convert a module that does not import the app, submit a job, and run a command."""
    converted = native(handlers)
    assert "from celery" not in converted
    (folder / "handlers.py").write_text(converted)
    (folder / "shop.py").write_text(NATIVE_APP)
    start = "import shop, sys, taskmq.cli.main as m; shop.greet.delay(); sys.exit(m.main())"
    words = [sys.executable, "-c", start, "-A", "shop", *command.split()]
    return run_command(words, cwd=folder, timeout=60, preload="taskmq")


@pytest.mark.parametrize(
    ("command", "calls"),
    [
        (f"{WORKER} processes", "celeryd_init init child ready job gone:True stop"),
        (f"{WORKER} solo", "celeryd_init init child ready job stop"),
        (f"{WORKER} threads", "celeryd_init init ready job stop"),
        ("beat --once", "beat"),
    ],
)
def test_lifecycle_handlers_are_called_at_their_moments(tmp_path, command, calls):
    assert run(tmp_path, LIFECYCLE, command).stdout.split() == calls.split()


@pytest.mark.parametrize("pool", ["threads", "processes --start-method spawn"])
def test_handlers_adjust_the_root_logger_and_the_task_logger(tmp_path, pool):
    lines = run(tmp_path, AFTER_SETUP, f"{WORKER} {pool}").stderr.splitlines()
    found = [each for each in lines if " from a " in each]
    assert found == ["task greet from a task logger", "root 20 from a library"]


@pytest.mark.parametrize(
    ("command", "log"),
    [
        (f"{WORKER} processes --start-method fork", "configured working"),
        (f"{WORKER} processes --start-method forkserver", "configured configured working"),
        ("beat --once", "configured"),
    ],
)
def test_setup_logging_replaces_the_setup(tmp_path, command, log):
    assert run(tmp_path, OWN_SETUP, command).stderr.split() == log.split()


def test_an_error_in_setup_logging_stops_the_start(tmp_path):
    done = run(tmp_path, OWN_SETUP.replace('"DEBUG"', '"LOUD"'), f"{WORKER} threads")
    assert done.returncode != 0
    assert "Unknown level: 'LOUD'" in done.stderr


@pytest.mark.parametrize(
    "handler",
    [
        "@signals.worker_ready.connect\ndef tell(sender, **_):\n    print(sender)\n",
        "@signals.celeryd_init.connect\ndef tell(**kwargs):\n    kwargs['conf'].x = 1\n",
        "@signals.worker_ready.connect(sender='w1')\ndef tell(**_): ...\n",
        "signals.beat_init.connect(lambda sender, **_: sender.scheduler.sync())\n",
    ],
)
def test_a_handler_that_needs_celerys_objects_is_marked(handler: str) -> None:
    text = native(APP + handler)
    assert text.endswith(handler)
    assert re.search(r"TMQ180\): .*pass a taskmq.hooks.WorkerHook", text)


@pytest.mark.parametrize("handler", ["library.handler", "lambda **kwargs: save(kwargs)"])
def test_a_handler_that_cannot_be_followed_is_marked(handler: str) -> None:
    run = migrate({"shop.py": f"{APP}signals.worker_ready.connect({handler})\n"}, to="native")
    assert "TMQ180): the handler's use of its arguments cannot be checked" in run.text


def test_a_signal_that_the_project_sends_stays() -> None:
    lines = "signals.worker_ready.connect(lambda **_: 1)\nsignals.worker_ready.send(None)\n"
    text = native(APP + lines)
    assert text.endswith(lines)
    assert "TODO(taskmq-migrate TMQ190): celery.signals" in text

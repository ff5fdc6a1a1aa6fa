"""The thread that ends a stopping worker whose broker does not answer."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.unit

EXITS_AT_ONCE = """
import atexit, sys
from celery.apps.shutdown_watchdog import watch_shutdown

class Engine:
    has_stopped, is_watched = True, False

    def blocked_for(self):
        self.is_watched = True
        return 0.0

engine = Engine()
atexit.register(lambda: print(engine.is_watched))
sys.setswitchinterval(60)  # the new thread runs only once this one waits
watch_shutdown(engine, sys.exit)
"""


def test_the_interpreter_does_not_exit_before_the_thread_has_started():
    done = subprocess.run([sys.executable, "-c", EXITS_AT_ONCE], capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "True\n", "")


def test_the_interpreter_exits_if_the_thread_never_starts():
    never_starts = (
        "import _thread; from celery.apps import shutdown_watchdog\n"
        "_thread.start_new_thread = lambda *_: 0\n"
        "shutdown_watchdog.START_TIMEOUT = 0.01"
    )
    command = [sys.executable, "-c", never_starts + EXITS_AT_ONCE]
    done = subprocess.run(command, capture_output=True, text=True)
    assert (done.returncode, done.stdout, done.stderr) == (0, "False\n", "")

"""A Celery project with live processes, which run on the shim or on the real Celery.

The test process itself never imports ``celery``: `Deployment.client` runs code in the project.
"""

import contextlib
import json
import os
import re
import signal
import subprocess
import sys
import textwrap
from pathlib import Path

import psutil
from tests.real_celery import celery_folder
from tests.waiting import PATIENCE, wait_for, whole_lines

ON_CELERY = os.environ.get("INVENTORY_ON") == "celery"
HERE = Path(__file__).parent
PROJECT = """\
import json, os, signal, sys, time
from pathlib import Path

from celery import Celery, chain, chord, exceptions, group, signals

HERE = Path(__file__).parent
app = Celery("proj")
app.conf.update({defaults!r})
app.conf.update({settings!r})

def note(key, value=None):
    with (HERE / "notes").open("a") as file:
        file.write(json.dumps([key, value], default=repr) + "\\n")

def wait_at(gate):
    while not (HERE / gate).exists():
        time.sleep(0.01)

@app.task(name="echo")
def echo(value=None):
    return value

@app.task(name="block")
def block(gate="gate"):
    note(gate, os.getpid())
    wait_at(gate)

@signals.worker_ready.connect
def _note_ready(**_):
    note("ready", os.getpid())

"""


class Process:
    """A command in its own session. Its output goes to a file."""

    def __init__(self, command, folder, environment, log):
        self.log = log
        with log.open("w") as output:
            self.popen = subprocess.Popen(
                command,
                cwd=folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        self.pid = self.popen.pid

    @property
    def output(self):
        return self.log.read_text(errors="replace")

    def wait_for(self, pattern):
        """The first match in its output."""
        return self.wait_until(lambda: re.search(pattern, self.output, re.MULTILINE), pattern)

    def wait_until(self, condition, what):
        """Like `tests.waiting.wait_for`, but fails at once if the process exits first."""

        def check():
            has_exited = self.popen.poll() is not None
            value = condition()
            assert value or not has_exited, f"exited before {what!r}:\n{self.output}"
            return value

        return wait_for(check, what)

    def exit_code(self):
        return self.popen.wait(PATIENCE)

    def stop(self, number=signal.SIGTERM):
        self.popen.send_signal(number)
        return self.exit_code()

    def kill(self):
        """Kill it and its descendants."""
        if self.popen.poll() is None:
            with contextlib.suppress(psutil.Error):
                for each in psutil.Process(self.pid).children(recursive=True):
                    with contextlib.suppress(psutil.Error):
                        each.kill()
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        self.exit_code()


class ClientError(Exception):
    """Client code raised an exception; ``kind`` is the name of its class."""

    def __init__(self, kind, traceback):
        super().__init__(traceback)
        self.kind = kind


class Deployment:
    def __init__(self, folder, redis_url):
        self.folder, self.redis_url = folder, redis_url
        self.environment = {**os.environ, "PYTHONUNBUFFERED": "1", "PYTHONPATH": str(folder)}
        if ON_CELERY:
            self.environment["PYTHONPATH"] += f"{os.pathsep}{celery_folder()}"
        self._processes = []
        self._client = None

    def write(self, code="", **settings):
        """Write ``proj.py``. Redis is the broker and the backend unless ``settings`` differ."""
        defaults = {"broker_url": self.redis_url, "result_backend": self.redis_url}
        head = PROJECT.format(defaults=defaults, settings=settings)
        (self.folder / "proj.py").write_text(head + textwrap.dedent(code))
        self.close_client()
        return self

    def start(self, *arguments, **environment):
        """Start ``celery`` with these arguments."""
        command = [sys.executable, "-m", "celery", *arguments]
        log = self.folder / f"process-{len(self._processes)}.out"
        process = Process(command, self.folder, {**self.environment, **environment}, log)
        self._processes.append(process)
        return process

    def worker(self, *options, **environment):
        """A ready worker with one child and without mingle, unless ``options`` differ."""
        defaults = "-c", "1", "-n", "w@test", "--without-mingle", "--without-gossip"
        process = self.start("-A", "proj", "worker", *defaults, *options, **environment)
        process.wait_until(lambda: process.pid in self.notes("ready"), "worker_ready")
        return process

    def client(self, code):
        """Run code in a lasting process that has imported the project.

        Returns the value of its last expression, through JSON. Raises `ClientError`.
        """
        if self._client is None:
            self._client = subprocess.Popen(
                [sys.executable, "-c", (HERE / "client.py").read_text()],
                cwd=self.folder,
                env=self.environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        print(json.dumps(textwrap.dedent(code)), file=self._client.stdin, flush=True)
        reply = json.loads(self._client.stdout.readline())
        if "error" in reply:
            raise ClientError(*reply["error"])
        return reply["value"]

    def notes(self, key, count=0):
        """The values that any process has noted under ``key``, once there are ``count``."""
        path = self.folder / "notes"
        path.touch()

        def read():
            notes = map(json.loads, whole_lines(path))
            return [value for name, value in notes if name == key]

        wait_for(lambda: len(read()) >= count, f"note {count} of {key!r}")
        return read()

    def open_gate(self, gate="gate"):
        (self.folder / gate).touch()

    def close_client(self):
        if self._client is not None:
            self._client.kill()
            self._client.communicate()
            self._client = None

    def close(self):
        self.close_client()
        for process in self._processes:
            process.kill()
            print(process.output)  # pytest shows it after a failure

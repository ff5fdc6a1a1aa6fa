"""One situation's project, with its own Redis, on the real Celery or after the last step."""

import json
import os
import re
import shlex
import shutil
import sys
import time
from pathlib import Path

from tests.launcher import Launcher, run_command
from tests.real_celery import CONTROL, celery_folder, following
from tests.waiting import whole_lines

HERE = Path(__file__).parent
MAIN = """\
from celery import Celery

app = Celery("shop", broker="{url}", {backend}include=["jobs"])
"""
PROCFILE = """\
worker: celery -A main worker -l info --without-mingle --without-gossip {options}
beat: celery -A main beat -l info
"""
READY = {"worker": r"(?i)\bready\b", "beat": r"(?i)\bstart|\blead"}
CALL_SECONDS = 150


class HeldBack(Exception):
    """The codemod did not take the last step. The message is its first marker."""


class Broken(Exception):
    """The project does not run."""


class Site:
    def __init__(self, situation, folder, redis, *, converts):
        self.redis, self.folder, self.root = redis, folder, folder / "project"
        self.report = ""
        """What the codemod printed."""
        self.is_native = False
        self._converts = converts
        # An app that lost its settings stays on this server too.
        self._launcher = Launcher(self.root, CELERY_BROKER_URL=redis.url, PYTHONUNBUFFERED="1")
        # With this, each process would compile its imports.
        self._launcher.environment.pop("PYTHONDONTWRITEBYTECODE", None)
        self._client = None
        backend = f'backend="{redis.url}", ' if situation.backend else ""
        self.root.mkdir()
        (folder / "notes").touch()
        files = {
            "main.py": MAIN.format(url=redis.url, backend=backend) + situation.settings,
            "jobs.py": (HERE / "project/jobs.txt").read_text() + situation.code,
            "journal.py": (HERE / "project/journal.py").read_text(),
            "Procfile": PROCFILE.format(options=situation.worker),
        }
        for name, text in files.items():
            (self.root / name).write_text(text)

    def switch(self):
        """Convert the project, unless this is the run on Celery. Raises `HeldBack`."""
        if not self._converts:
            return
        self.convert()
        if "This includes the last step" not in self.report:
            markers = re.findall(r"(TMQ\d+) (?:marked|unsafe) (.*)", self.report)
            causes = [each for each in markers if "converted last" not in each[1]] or markers
            if not causes:
                raise Broken(f"the last step was held back without a marker: {self.report}")
            raise HeldBack(" ".join(causes[0]))

    def convert(self, *arguments):
        """Run the codemod, and use taskmq from now on. Raises `Broken`."""
        self._close_client()
        command = ["-m", "taskmq_migrate", "apply", "--to", "native", "--jobs", "1", *arguments]
        done = run_command(
            [sys.executable, *command], cwd=self.root, env={**os.environ, "COLUMNS": "1000"}
        )
        self.report = done.stdout
        if done.returncode:
            raise Broken(f"the codemod exited with {done.returncode}: {done.stdout}{done.stderr}")
        self.is_native = True

    def edit(self, name, old, new):
        """Change a module for the processes that start from now on."""
        path = self.root / name
        path.write_text(path.read_text().replace(old, new))
        # Python takes bytecode as current while the source has the same size and mtime in seconds.
        shutil.rmtree(self.root / "__pycache__", ignore_errors=True)

    def environment(self):
        path = [self.root, *([] if self.is_native else [celery_folder(CONTROL)])]
        path += filter(None, [os.environ.get("PYTHONPATH")])
        return {"PYTHONPATH": os.pathsep.join(map(str, path)), **following(CONTROL)}

    def start(self, role="worker", *, wait=True):
        """Start a process as the ``Procfile`` says. Raises `Broken`."""
        lines = (self.root / "Procfile").read_text().splitlines()
        line = next(each for each in lines if each.startswith(f"{role}:"))
        command = shlex.split(line.partition(":")[2])
        log = self.folder / f"{role}-{len(self._launcher.processes)}.log"
        process = self._launcher.python("-m", *command, env=self.environment(), log=log)
        try:
            if wait:
                process.wait_for_output(READY[role])
        except AssertionError:
            raise Broken(f"the {role} did not start: {process.output}") from None
        return process

    def call(self, function, *arguments):
        """Call a function of ``jobs.py`` in a lasting process. Raises `Broken`."""
        if self._client is None:
            code, log = (HERE / "client.py").read_text(), self.folder / "client.log"
            self._client = self._launcher.python(
                "-c", code, env=self.environment(), piped=True, log=log
            )
        try:
            reply = json.loads(self._client.ask(json.dumps([function, arguments]), CALL_SECONDS))
        except AssertionError:
            raise Broken(f"{function}() did not return") from None
        if "error" in reply:
            raise Broken(reply["error"])
        return reply["value"]

    def python(self, code):
        """Run code that the codemod does not see, and return the JSON that it prints."""
        done = self._launcher.run_python("-c", code, env=self.environment(), timeout=CALL_SECONDS)
        if done.returncode:
            raise Broken(done.stderr)
        return json.loads(done.stdout or "null")

    def notes(self, key, count=0, seconds=30):
        """The values under ``key``, once there are ``count`` or after ``seconds``."""
        deadline = time.monotonic() + seconds
        while True:
            notes = map(json.loads, whole_lines(self.folder / "notes"))
            found = [value for name, value in notes if name == key]
            if len(found) >= count or time.monotonic() > deadline:
                return found
            time.sleep(0.02)

    def open_gate(self, name="gate"):
        (self.folder / name).touch()

    def close(self):
        self._launcher.close()

    def _close_client(self):
        if self._client is not None:
            self._client.close()
            self._client = None

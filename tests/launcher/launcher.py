"""A project's folder and environment, and the processes that run there."""

import contextlib
import json
import os
import sys
import textwrap

from tests.waiting import PATIENCE, wait_for, whole_lines

from .process import Process, run_command


class Launcher:
    """`environment` starts as a copy of this process's; a command's ``env`` is added to it.

    ``preload`` is the package that the project's scripts use: see `Process`.
    """

    def __init__(self, folder, preload="taskmq", **environment):
        self.folder, self.preload = folder, preload
        self.environment = {**os.environ, **environment}
        self.processes = []

    def write(self, source, name="proj.py"):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(textwrap.dedent(source))

    def touch(self, name):
        (self.folder / name).touch()
        return self.folder / name

    def lines(self, name, count=0):
        """The lines that processes have appended to a file, once there are ``count``."""
        path = self.folder / name
        wait_for(lambda: len(whole_lines(path)) >= count, f"line {count} of {name}")
        return whole_lines(path)

    def launch(self, *command, env=None, **options):
        """Start a command, with the options of `Process`. `close` kills it."""
        process = Process(command, **self._place(env), **options)
        self.processes.append(process)
        return process

    def python(self, *arguments, **options):
        """Start Python with these arguments."""
        return self.launch(sys.executable, *arguments, **options)

    def run_python(self, *arguments, env=None, timeout=PATIENCE, **options):
        """Run Python to its end, with the options of `run_command`."""
        return run_command(
            [sys.executable, *arguments], timeout=timeout, **self._place(env), **options
        )

    def ask(self, code, env=None, timeout=PATIENCE):
        """Run code that prints a JSON value as its last line, and return the value."""
        done = self.run_python("-c", textwrap.dedent(code), env=env, timeout=timeout, check=True)
        return json.loads(done.stdout.splitlines()[-1])

    def close(self):
        with contextlib.ExitStack() as stack:
            while self.processes:
                stack.push(self.processes.pop())

    def _place(self, env):
        environment = {**self.environment, **(env or {})}
        return {"cwd": self.folder, "env": environment, "preload": self.preload}

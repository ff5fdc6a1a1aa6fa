"""Run the examples of a page as a reader would: in order, in one directory and one namespace.

* ``python`` is executed, and then the test functions that it defines.
* ``pycon`` is a doctest.
* ``console``: what follows ``$`` is a shell command, and must print the lines below it. One that
  ends in ``# leave it running`` runs until the page ends, or until it is given again.
* ``sql`` is sent to the page's PostgreSQL database.
* ``json``, ``yaml``, ``toml`` and ``ini`` must parse.

A block whose first line is ``# path/name.ext`` is written to that file instead, or appended to it
after ``# path/name.ext, continued``. ``…`` in an expected output stands for anything, also for
several lines.
"""

import asyncio
import configparser
import doctest
import importlib
import inspect
import json
import os
import re
import shlex
import sys
from dataclasses import dataclass
from pathlib import Path

import psycopg
import tomlkit
import yaml
from tests.launcher import Process

TOP = Path(__file__).parents[2]
DOCS = TOP / "docs"
POSTGRES, REDIS = "postgresql://app@db/jobs", "redis://cache:6379/0"
"""The addresses that pages use for their servers."""
BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
FILE = re.compile(r"# ([\w/]+\.(?:py|toml))(, continued)?\n")
PLAIN_COMMAND = re.compile(r"(taskmq|celery) ([\w .,:=/@-]|'[^']*')*")
KEEPS_RUNNING = "# leave it running"
PARSERS = {
    "json": json.loads,
    "yaml": yaml.safe_load,
    "toml": tomlkit.parse,
    "ini": lambda text: configparser.ConfigParser(interpolation=None).read_string(text),
}
FLAGS = doctest.ELLIPSIS | doctest.NORMALIZE_WHITESPACE


@dataclass
class Block:
    language: str
    text: str
    line: int


def blocks(text):
    return [
        Block(match[1], match[2], text.count("\n", 0, match.start()) + 1)
        for match in BLOCK.finditer(text)
    ]


def code_of(page, language):
    """The text of a page's blocks in one language."""
    return [each.text for each in blocks(page.read_text()) if each.language == language]


def arguments_of(command):
    """One of our commands runs without bash if it uses no shell syntax, so that it is forked."""
    if PLAIN_COMMAND.fullmatch(command):
        return [sys.executable, "-m", *shlex.split(command)]
    return ["bash", "-c", command]


def matches(expected, output):
    return doctest.OutputChecker().check_output(expected.replace("…", "..."), output, FLAGS)


class Page:
    """``addresses`` has the test's own servers and ports, by the text that the page uses."""

    def __init__(self, path, folder, addresses):
        self.path = path
        self.folder = folder
        self.addresses = addresses
        self.namespace = {"__name__": "page"}
        self.running = {}
        self.modules_before = set(sys.modules)
        binaries = str(Path(sys.executable).parent)
        self.environ = {
            **os.environ,
            "PATH": f"{binaries}:{os.environ['PATH']}",
            "PYTHONUNBUFFERED": "1",
        }

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for process in self.running.values():
            process.close()
        self.forget_modules()

    def forget_modules(self):
        """Only the page's own: later tests would import a second copy of any other."""
        own = {each.stem for each in self.folder.iterdir() if each.suffix == ".py" or each.is_dir()}
        own -= self.modules_before
        for name in [each for each in sys.modules if each.partition(".")[0] in own]:
            del sys.modules[name]
        importlib.invalidate_caches()

    def run(self):
        text = self.path.read_text()
        # In one pass, because a replacement can contain another address.
        pattern = "|".join(map(re.escape, self.addresses))
        text = re.sub(pattern, lambda match: self.addresses[match[0]], text)
        runners = {
            "python": self.python,
            "pycon": self.pycon,
            "console": self.console,
            "sql": self.sql,
        }
        for block in blocks(text):
            if file := FILE.match(block.text):
                self.write(block, self.folder / file[1], appends=bool(file[2]))
            elif block.language in runners:
                runners[block.language](block)
            elif block.language in PARSERS:
                PARSERS[block.language](block.text)

    def write(self, block, file, appends):
        if file.exists():
            self.forget_modules()
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text((file.read_text() if appends else "") + block.text)

    def python(self, block):
        before = dict(self.namespace)
        source = "\n" * block.line + block.text  # so that a traceback names the line of the page
        exec(compile(source, str(self.path), "exec"), self.namespace)  # noqa: S102  # our own pages
        for name, test in list(self.namespace.items()):
            if name.startswith("test_") and before.get(name) is not test:
                asyncio.run(test()) if inspect.iscoroutinefunction(test) else test()

    def pycon(self, block):
        text = block.text.replace("…", "...")
        test = doctest.DocTestParser().get_doctest(
            text, self.namespace, self.path.name, str(self.path), block.line
        )
        report = []
        runner = doctest.DocTestRunner(optionflags=FLAGS)
        runner.run(test, out=report.append, clear_globs=False)
        assert not runner.failures, "".join(report)
        self.namespace = test.globs

    def console(self, block):
        for part in re.split(r"(?m)^\$ ", block.text.replace("\\\n", ""))[1:]:
            line, _, expected = part.partition("\n")
            command = line.partition("  #")[0].strip()
            if command.startswith("export "):
                self.environ.update(each.split("=", 1) for each in shlex.split(command)[1:])
            elif line.endswith(KEEPS_RUNNING):
                self.start(command, expected)
            else:
                self.finish(command, expected)

    def start(self, command, expected):
        if earlier := self.running.pop(command, None):
            with earlier:
                earlier.stop()
        process = Process(arguments_of(command), cwd=self.folder, env=self.environ)
        self.running[command] = process
        process.wait_until(lambda: matches(f"{expected.strip()}…", process.output), expected)

    def finish(self, command, expected):
        with Process(arguments_of(command), cwd=self.folder, env=self.environ) as process:
            process.wait(50)
            status = process.exit_code()
        report = f"{self.path.name}: $ {command}\n{process.output}"
        assert matches(expected, process.output), report
        assert status == 0 or "error" in expected, report

    def sql(self, block):
        with psycopg.connect(self.addresses[POSTGRES], autocommit=True) as connection:
            connection.execute(block.text)

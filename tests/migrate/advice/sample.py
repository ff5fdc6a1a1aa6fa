"""A sample: a small project that gets markers, and the edits that their advice asks for."""

import importlib
import textwrap
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

MAIN = """from celery import Celery

app = Celery("shop", broker="redis://SERVER", backend="redis://SERVER", include=["jobs"])
"""
JOBS = """from main import app


@app.task
def echo(value=None):
    return value

"""


@dataclass(frozen=True)
class Sample:
    name: str
    says: list[str]
    """A part of each marker, with its advice."""
    code: str
    """The end of ``jobs.py``. It defines ``observe()``."""
    edits: dict[str, str]
    """Old and new text, in the files as the first ``apply`` has left them."""
    observed: Any
    """What ``observe()`` returns after the edits, as JSON: before and after the last step."""
    settings: str = ""
    """The end of ``main.py``, which defines ``app``."""
    more: dict[str, str] = field(default_factory=dict)
    """Further files, or others in place of those above."""
    worker: bool = False
    """The worker of the ``Procfile`` runs the jobs. Otherwise the app is eager."""
    store: str = ""
    """The value of ``--store``, after the first ``apply``."""
    needs_library: bool = False
    """Until the last step it needs a library that is not installed, so it runs only after that."""
    after_last_step: bool = False
    """The last step leaves these markers as work to do, so the edits follow it."""

    def files(self):
        eager = "" if self.worker else "app.conf.task_always_eager = True\n"
        return {
            "main.py": MAIN + eager + textwrap.dedent(self.settings),
            "jobs.py": JOBS + textwrap.dedent(self.code),
            "Procfile": "worker: celery -A main worker -P solo -l info\n",
            **{name: textwrap.dedent(text) for name, text in self.more.items()},
        }


def all_samples():
    """The ``SAMPLES`` of each module in ``samples``."""
    paths = sorted(Path(__file__).with_name("samples").glob("*.py"))
    modules = (importlib.import_module(f"{__package__}.samples.{each.stem}") for each in paths)
    return [each for module in modules for each in module.SAMPLES]

"""Say how far a project can go, with everything that is in the way."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from importlib.metadata import distributions
from pathlib import Path

from taskmq_migrate.answers import ACCEPTABLE, ASKS_SERVICES, ASKS_STORE, or_accept
from taskmq_migrate.engine import Finding
from taskmq_migrate.environment.python_version import TOO_OLD, old_pythons
from taskmq_migrate.native.djangoapps import APPS
from taskmq_migrate.project import Result, Run
from taskmq_migrate.scan.discovery import find_files, read
from taskmq_migrate.text.kinds import is_test_file, kind_of

from .needs import Need, libraries, outside_tasks

__all__ = ["Verdict", "verdict_of"]

REPLACED = {"celery-redbeat", "celery-singleton", "flower", "pytest-celery"}
REPLACED |= {each.replace("_", "-") for each in APPS}
"""The conversion replaces these libraries, or marks their uses."""
STORE_URL = re.compile(r"""\b(?:rediss?|postgres(?:ql)?)://[^\s"'`,)]*""")
SERVER = re.compile(
    r"\bimage:.*\b(redis|valkey|postgres|postgis)\b|db\.backends\.(postgres|postgis)"
)
NAME = re.compile(r"""\s*(?:-\s*|export )?["']?([A-Z]\w*)["']?\s*[=:]""")
MAX_STORES = 8
QUESTIONS = {"store": ASKS_STORE, "services": ASKS_SERVICES} | {n: or_accept(n) for n in ACCEPTABLE}
"""Each question, and the words by which a marker asks it."""
READY = "`taskmq-migrate apply --to native` takes the last step."
NO_APP = "the tasks can become native. Without an app of its own, the project has no last step."
KEEPS = "The project keeps taskmq's celery package, for the reasons below. That is a good end."
STAYS = (
    "Staying on taskmq's celery package is a good end. Keep it if another service sends tasks to "
    "this app, and keep the Celery app too if such a service reads results."
)


@dataclass(frozen=True)
class Verdict:
    """``answers`` are the lines of the table with the open questions."""

    summary: str
    end: str
    python: list[Need]
    libraries: list[Need]
    outside_tasks: list[Need]
    questions: list[str]
    answers: list[str]


def verdict_of(asked: Run, result: Result) -> Verdict:
    """``result`` is that of a run on the whole project."""
    root = asked.root
    names = list(find_files(root, (root,), asked.exclude))
    python = [Need(each.message, f"{each.path}:{each.line}") for each in old_pythons(root, names)]
    found = distributions(path=[str(each) for each in _site_packages(root)])
    installed = {each.name: each.requires or [] for each in found if each.name}
    needing = [each for each in libraries(root, names, installed) if each[0] not in REPLACED]
    kept = [Need(f"{name} needs Celery", path) for name, path in needing]
    outside = sorted(outside_tasks(root, names, result))
    plans = result.plans
    blockers = [each for plan in plans for each in plan.blockers]
    questions = [name for name in QUESTIONS if any(_asks(each, name) for each in blockers)]
    edits = {(each.path, each.line) for each in blockers if not _asks(each, *questions)}
    counts = ((len(questions), "answer"), (len(edits), "edit"))
    work = " and ".join(f"{n} {noun}{'s' * (n != 1)}" for n, noun in counts if n)
    notice = next((each.notice for each in plans if each.notice), "")
    summary = f"the last step needs {work}{' by hand' * bool(edits)}." if work else READY
    if not any(each.app for each in plans):
        summary = NO_APP if plans else "the conversion is complete."
    summary = notice or f"Verdict: {summary}"
    if any(each.reason.startswith(TOO_OLD) for each in python):
        summary = f"Verdict: upgrade Python first. After that: {summary.removeprefix('Verdict: ')}"
    answers = list(_table(asked, names, questions, blockers)) if questions else []
    end = KEEPS if kept or outside else STAYS
    return Verdict(summary, end, python, kept, outside, questions, answers)


def _asks(marker: Finding, *questions: str) -> bool:
    return any(QUESTIONS[each] in marker.message for each in questions)


def _table(
    asked: Run, names: list[str], questions: list[str], blockers: list[Finding]
) -> Iterator[str]:
    """Each answer is a comment, so that pasting the table decides nothing."""
    yield "[tool.taskmq-migrate]"
    if "store" in questions:
        yield '# The job store: a URL, "env:NAME", "setting:NAME", or "broker" if that is Redis.'
        for text, place in list(dict(_stores(asked.root, names)).items())[:MAX_STORES]:
            yield f"#   The project has {text} ({place})"
        yield '# store = ""'
        yield '# driver = "redis"  # or "postgres"; only for env: and setting:'
    if "services" in questions:
        apps = {each.path for each in blockers if ASKS_SERVICES in each.message}
        yield f"# The folders of separate services. The apps are in {', '.join(sorted(apps))}."
        folders = {each.partition("/")[0] for each in apps if "/" in each}
        yield f"# services = {json.dumps(sorted(folders))}"
    if differences := [each for each in questions if each in ACCEPTABLE]:
        yield "accept = ["
        yield from (f'    "{each}",' for each in asked.answers.accept)
        yield from (f'    # "{each}",  # {ACCEPTABLE[each]}' for each in differences)
        yield "]"


def _stores(root: Path, names: list[str]) -> Iterator[tuple[str, str]]:
    """The Redis and PostgreSQL servers that the files show, without passwords."""
    for name in names:
        text = (
            read(root / name).decode(errors="replace")
            if kind_of(name) and not is_test_file(name)
            else ""
        )
        for number, line in enumerate(
            text.splitlines() if re.search("redis|postg|valkey", text) else (), 1
        ):
            url, server, named = STORE_URL.search(line), SERVER.search(line), NAME.match(line)
            if url and not line.lstrip().startswith("#"):
                shown = re.sub(r"//.*@", "//***@", url[0]).partition("?")[0]
                kind = "setting" if name.endswith(".py") else "env"
                yield f"{shown}{f' as {kind}:{named[1]}' if named else ''}", f"{name}:{number}"
            elif server:
                yield "PostgreSQL" if "postg" in server[0] else "Redis", f"{name}:{number}"


def _site_packages(root: Path) -> list[Path]:
    """The folders of the project's environment."""
    environments = [Path(each) for each in (os.environ.get("VIRTUAL_ENV"), root / ".venv") if each]
    patterns = ("lib/python*/site-packages", "Lib/site-packages")
    return [site for each in environments for glob in patterns for site in each.glob(glob)]

"""Find what still needs the ``celery`` package: in the project's files, and in its imported app."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import libcst as cst
from packaging.utils import canonicalize_name

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.edits.markers import MARKER, is_ignored
from taskmq_migrate.engine import open_document
from taskmq_migrate.environment.other_commands import lines_with_commands
from taskmq_migrate.index.facts import Facts
from taskmq_migrate.model import Kind, Status
from taskmq_migrate.native.settingvalues import possible_values
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unreadable
from taskmq_migrate.project import Result
from taskmq_migrate.requirements.declared import declared
from taskmq_migrate.requirements.dependencies import SHIM, needs_celery, parsed
from taskmq_migrate.scan.discovery import read
from taskmq_migrate.text.kinds import is_test_file, kind_of
from taskmq_migrate.text.textcoding import decode, searchable
from taskmq_migrate.verification.comparison import compare
from taskmq_migrate.verification.snapshots import Snapshot

from .requirement import INTEGRATIONS

__all__ = [
    "Need",
    "in_app",
    "in_commands",
    "in_files",
    "in_packages",
    "libraries",
    "missing_drivers",
    "outside_tasks",
]

BROUGHT_BY_CELERY = {
    "amqp": "amqp",
    "billiard": "billiard",
    "click": "click",
    "dateutil": "python-dateutil",
    "kombu": "kombu",
    "packaging": "packaging",
    "six": "six",
    "timezone_field": "django-timezone-field",
    "vine": "vine",
}
"""The packages that came with Celery or django-celery-beat, by their modules."""
IMPORT = re.compile(
    rf"(?m)^[ \t]*(?:lazy[ \t]+)?(?:from|import)[ \t]+({'|'.join(BROUGHT_BY_CELERY)})\b"
)
HELPER = re.compile(r"""(?:(?:from|import) +|["'])celery(?:\.utils\b| import u(?:tils|uid)\b)""")
DRIVERS = {"amqp": "kombu", "postgres": "psycopg", "redis": "redis"}
SERVERS = re.compile(r"""amqps?://|state["']? *[:=][^\n]*?(?:redis|postgres)\w*(?:://|%3A)""")
"""RabbitMQ, and the store beside it."""
QUOTED = re.compile(r"""["']([A-Za-z][^"'\n]*)["']""")
NOT_APPLIED = "this is not converted yet: run `taskmq-migrate apply --to native`"
CREATES_APP = re.compile(r"(\w+)(?:: *\w+)? *= *[\w.]*Converted(?:Django)?App\(")
OWN_NAME = re.compile(r"""(?m)(?:^|setup\()\s*name *= *["']?([\w.-]+)""")
RUNS_CELERY = (
    "runs the celery command; run `taskmq -A APP worker --celery-options` instead, or `beat`, "
    "with the same options"
)
COMMAND = (
    "this runs the celery command; change it to taskmq, or accept the line with the comment "
    "`taskmq-migrate: ignore[TMQ150]`"
)
OUTSIDE_TASK = "is not a task of this app, so it is sent as a Celery message"
CELERY_METHODS = {
    "send_task": "send_task sends a Celery message; if a worker of this project runs the task, "
    "use app.call(name, ...).submit()",
    "start": f"start {RUNS_CELERY}",
    "worker_main": f"worker_main {RUNS_CELERY}",
}


@dataclass(frozen=True, order=True)
class Need:
    """A reason to keep the package. ``place`` is a line of a file, a task or a schedule."""

    reason: str
    place: str


def in_files(root: Path, names: list[str], checked: Result) -> Iterator[Need]:
    """The markers, and what the rules have found in ``checked``."""
    for outcome in checked.failed:
        if b"celery" in searchable(read(root / outcome.path)).lower():
            yield Need(f"{outcome.error}; fix or exclude it", outcome.path)
    current = set()
    for each in checked.findings:
        place = f"{each.path}:{each.line}"
        if each.status is Status.CONVERTED:
            yield Need(NOT_APPLIED, place)
        elif each.status is not Status.REPORTED:
            current.add((each.path, each.rule))
            flag = " (converted with --unsafe)" if each.status is Status.UNSAFE else ""
            yield Need(f"{each.rule} {each.message}{flag}", place)
    texts = {each: _text(root, each) for each in names if kind_of(each) or not Path(each).suffix}
    makers = [text for text in texts.values() if "Converted" in text]
    apps = {app for text in makers for app in CREATES_APP.findall(text)}
    methods = set(CELERY_METHODS)
    if makers:
        methods.remove("send_task")  # The app submits the tasks that it knows.
        yield from outside_tasks(root, names, checked)
    for name, text in texts.items():
        if name.endswith(".py") and re.search(rf"\.(?:{'|'.join(methods)})\b", text):
            yield from _celery_methods(name, text, apps, methods)
        for used in HELPER.finditer(text) if name.endswith(".py") else ():
            number = text.count("\n", 0, used.end()) + 1
            yield Need("this helper is part of the celery package; replace it", f"{name}:{number}")
        for number, line in enumerate(text.split("\n") if "taskmq-migrate" in text else (), 1):
            found = MARKER.match(line)
            if found and found[1] >= "TMQ100" and (name, found[1]) not in current:
                reason = f"{found[1]} {line[found.end() :].strip()}; then delete the marker"
                yield Need(reason, f"{name}:{number}")


def in_commands(root: Path, names: list[str]) -> tuple[list[Need], list[str]]:
    """The commands that run ``celery``, and the places where prose mentions one."""
    found = {
        (f"{name}:{line}", runs) for name in names for line, runs in lines_with_commands(root, name)
    }
    mentions = sorted(place for place, runs in found if not runs)
    return [Need(COMMAND, place) for place, runs in found if runs], mentions


def outside_tasks(root: Path, names: list[str], checked: Result) -> Iterator[Need]:
    """The literal names that code sends with ``send_task``, and that its own app does not have."""
    for folder, part in (checked.services or {"./": checked}).items():
        others = tuple(checked.services.keys() - {folder})
        own = (each for each in names if each.endswith(".py") and not each.startswith(others))
        facts, texts = part.facts, {path: _text(root, path) for path in own}
        sent = [
            (name, file, file.position(file.span(call).start)[0])
            for file in _files_with("send_task", texts, facts)
            for call in file.nodes(cst.Call)
            if key_of(call.func) == "send_task"
            for name in _task_names(file, call)
        ]
        for name, file, line in sent:
            is_own = facts.is_task(name, file.path) or any(
                isinstance(each.decorator, cst.Call) and name in _task_names(other, each.decorator)
                for other in _files_with(name, texts, facts)
                for each in other.nodes(cst.Decorator)
            )
            if not is_own and not is_ignored(file, line, "TMQ118"):
                yield Need(f"{name} {OUTSIDE_TASK}", f"{file.path}:{line}")


def _files_with(word: str, texts: Mapping[str, str], facts: Facts) -> Iterator[PythonFile]:
    for path, text in texts.items():
        if word in text and not is_test_file(path):
            with suppress(Unreadable):  # The rules report it.
                yield PythonFile(path, text.removeprefix("\ufeff"), facts)


def _task_names(file: PythonFile, call: cst.Call) -> list[str]:
    given = Arguments.of(call)
    name = given.keywords.get("name") or next(iter(given.positional), None)
    return [each for each in (possible_values(file, name) if name else ()) if isinstance(each, str)]


def _celery_methods(name: str, text: str, apps: set[str], methods: set[str]) -> Iterator[Need]:
    """``apps`` are the names that converted apps are assigned to."""
    try:
        file = PythonFile(name, text.removeprefix("\ufeff"), Facts())
    except Unreadable:  # The rules report it if it mentions Celery.
        return
    for node in file.nodes(cst.Attribute):
        method = node.attr.value
        if method in methods and (method != "start" or _may_be_app(file, node.value, apps)):
            line = file.position(file.span(node).start)[0]
            if not is_ignored(file, line, "TMQ118"):
                yield Need(f"TMQ118 {CELERY_METHODS[method]}", f"{name}:{line}")


def _may_be_app(file: PythonFile, node: cst.BaseExpression, apps: set[str]) -> bool:
    names = {each.rpartition(".")[2] for each in (dotted(node), *file.names(node))}
    return not names.isdisjoint({*apps, "celery", "celery_app"})


def missing_drivers(root: Path, names: list[str], schemes: Iterable[str]) -> frozenset[str]:
    """The engine's extras for the servers that the app's ``schemes`` or the files show, unless the
    project requires their drivers itself. Production may use other servers than this machine."""
    texts = (_text(root, each) for each in names if kind_of(each))
    shown = " ".join([*schemes, *(found for text in texts for found in SERVERS.findall(text))])
    required = {name for _, name, _ in _required(root, names)}
    return frozenset(
        extra for extra, driver in DRIVERS.items() if extra in shown and driver not in required
    )


def in_packages(
    root: Path, names: list[str], installed: Mapping[str, list[str]], also: Iterable[str]
) -> Iterator[Need]:
    """Requirements that would install the original Celery, and imports of packages that go with it.

    ``installed`` has the requirements of each installed distribution. ``also`` are the packages
    that the engine brings.
    """
    graph = _graph(root, names, installed)
    for name, path in libraries(root, names, installed):
        yield Need(f"{name} would install the original Celery; remove or replace it", path)
    required = [
        *((each, frozenset[str]()) for each in also),
        *(r[1:] for r in _required(root, names)),
    ]
    staying = {name for each in required for name in _closure(graph, *each)}
    # Without the environment, it is unknown what the other requirements bring.
    for name in names if graph else ():
        text = _text(root, name) if name.endswith(".py") else ""
        for each in IMPORT.finditer(text):
            if SHIM in staying and (package := BROUGHT_BY_CELERY[each[1]]) not in staying:
                line = text.count("\n", 0, each.end()) + 1
                reason = f"{package} was installed only for Celery; add it to your requirements"
                yield Need(reason, f"{name}:{line}")


def libraries(
    root: Path, names: list[str], installed: Mapping[str, list[str]]
) -> Iterator[tuple[str, str]]:
    """Each requirement that needs Celery, with its file. One that is not installed is judged by
    its name."""
    graph = _graph(root, names, installed)
    for path, name, extras in _required(root, names):
        is_needed = (
            SHIM in _closure(graph, name, extras) if name in graph else needs_celery(name, extras)
        )
        if name != SHIM and is_needed:
            yield name, path


def _graph(
    root: Path, names: list[str], installed: Mapping[str, list[str]]
) -> dict[str, list[str]]:
    graph = {found[0]: needs for name, needs in installed.items() if (found := parsed(name))}
    for path in names:  # A plugin may require the project, whose own pin is being replaced.
        is_manifest = Path(path).name in ("pyproject.toml", "setup.cfg", "setup.py")
        if graph and is_manifest and (own := OWN_NAME.search(_text(root, path))):
            graph[canonicalize_name(own[1])] = []
    return graph


def in_app(with_celery: Snapshot, alone: Snapshot) -> Iterator[Need]:
    """What the app loses when ``celery`` cannot be imported."""
    for name in with_celery.details["celery_tasks"]:
        yield Need("this is still a Celery task; convert it, or replace its library", name)
    for each in compare(with_celery, alone):
        yield Need(f"this {each.kind} is missing or different without Celery", each.name)
    for name in alone.details["undefined_tasks"]:
        reason = "a schedule sends this task as a Celery message; define the task, or remove it"
        yield Need(reason, name)


def _required(root: Path, names: list[str]) -> Iterator[tuple[str, str, frozenset[str]]]:
    """The requirements, without the extras that `replace_requirement` removes."""
    for path, name, extras in _requirements(root, names):
        yield path, name, extras - {SHIM} if name in INTEGRATIONS else extras


def _requirements(root: Path, names: list[str]) -> Iterator[tuple[str, str, frozenset[str]]]:
    for path in names:
        kind = kind_of(path)
        if Path(path).name == "setup.py":
            for name, parts in filter(None, map(parsed, QUOTED.findall(_text(root, path)))):
                yield path, name, frozenset(parts.extras)
        elif kind is not None and kind in (Kind.REQUIREMENTS, Kind.INI, Kind.TOML):
            if path.endswith(".txt") and f"{path.removesuffix('.txt')}.in" in names:
                continue  # It is compiled again.
            try:
                file = open_document(path, kind, decode(read(root / path), kind)[0], Facts())
            except Unreadable:  # `in_files` reports it if it mentions Celery.
                continue
            yield from ((path, each.name, each.extras) for each in declared(file))


def _closure(graph: Mapping[str, list[str]], name: str, extras: frozenset[str]) -> set[str]:
    """A package and all that it installs, but not through ``celery``."""
    found = [(name, extras)]
    for package, chosen in found:  # The list grows while it is read.
        needs = () if package == SHIM else graph.get(package, ())
        for other, parts in filter(None, map(parsed, needs)):
            marker, entry = parts.marker, (other, frozenset(parts.extras))
            applies = not marker or any(marker.evaluate({"extra": each}) for each in ("", *chosen))
            if applies and entry not in found:
                found.append(entry)
    return {package for package, _ in found}


def _text(root: Path, name: str) -> str:
    return searchable(read(root / name)).decode(errors="replace")

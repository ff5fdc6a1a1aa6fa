"""Replace the requirement on taskmq's ``celery`` package with one on the engine."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path, PurePosixPath
from typing import Any

import tomlkit
from packaging.utils import canonicalize_name

from taskmq_migrate.environment.ignore_files import ANY_RELEASE
from taskmq_migrate.environment.locks import GENERATOR, LOCK_FILES
from taskmq_migrate.environment.upgrade import WHEEL_NAME
from taskmq_migrate.model import Kind
from taskmq_migrate.parsing.tomlfile import parse_toml
from taskmq_migrate.project import Change
from taskmq_migrate.requirements.dependencies import RELEASE, SHIM
from taskmq_migrate.requirements.requirementlists import tables
from taskmq_migrate.scan.discovery import read
from taskmq_migrate.text.kinds import kind_of
from taskmq_migrate.text.textcoding import decode, searchable

__all__ = [
    "ENGINE",
    "ENGINE_VERSIONS",
    "ENGINE_WHEEL",
    "INTEGRATIONS",
    "Replacement",
    "replace_requirement",
]

ENGINE = "taskmq-py"
ENGINE_VERSIONS = f"=={RELEASE}+taskmq"
"""PyPI has an unrelated package of this name, but accepts no local versions."""
ENGINE_WHEEL = f"taskmq_py-{RELEASE}+taskmq-py3-none-any.whl"
SUBDIRECTORY = "taskmq_core"
EXTRAS = frozenset(
    {"amqp", "django", "encryption", "fastapi", "flask", "fsspec", "graph", "litestar", "otel"}
    | {"postgres", "prometheus", "pydantic", "redis", "reload", "sqlalchemy", "uvloop", "watch"}
    | {"web"}
)
REQUIREMENT = re.compile(
    r"""(?ix)(?<![\w.-])celery(?:[ ]*\[(?P<extras>[^\]\n]*)\])?[ ]*
    (?: ==[ ]*5\.6\.3\+taskmq(?:\.\d+)* | @[ ]*(?P<url>git\+[^\s"';]+|[^\s"';]+\.whl) )"""
)
INTEGRATIONS = ("django-structlog", "sentry-sdk")
"""Their extra ``celery`` only installs Celery, so it is removed."""
WITH_EXTRAS = re.compile(rf"(?i)({'|'.join(INTEGRATIONS).replace('-', '[-_]')}) *\[([^\]\n]*)\]")


@dataclass
class Replacement:
    """The edits, and what the user has to do after them."""

    changes: list[Change] = field(default_factory=list)
    steps: list[str] = field(default_factory=list)


def replace_requirement(root: Path, names: list[str], drivers: frozenset[str]) -> Replacement:
    """``drivers`` are extras to add to the project's own. Raises `Unreadable`."""
    result = Replacement()
    for name in names:
        path = PurePosixPath(name)
        if WHEEL_NAME.fullmatch(path.name):
            has_engine = (root / path.with_name(ENGINE_WHEEL)).is_file()
            action = "Commit" if has_engine else "Build with `make dist`, and commit,"
            result.steps.insert(0, f"{action} {path.with_name(ENGINE_WHEEL)}. Delete {name}.")
        elif path.name in LOCK_FILES and b'"celery"' in read(root / name):
            result.steps.append(f"Regenerate {name}: `{LOCK_FILES[path.name][1]}`.")
        elif name.endswith((".gitignore", ".dockerignore")):
            raw = read(root / name)
            exception = rb"(?m)^(!.*)" + re.escape(ANY_RELEASE.encode())
            result.changes.append(Change(name, raw, re.sub(exception, rb"\1taskmq_py-*.whl", raw)))
        elif kind_of(name) is not None or not path.suffix:
            _replace_in(name, read(root / name), drivers, result)
    result.changes = [each for each in result.changes if each.after != each.before]
    return result


def _replace_in(name: str, raw: bytes, drivers: frozenset[str], result: Replacement) -> None:
    kind = kind_of(name, raw.partition(b"\n")[0])
    is_code = kind is Kind.PYTHON and PurePosixPath(name).name != "setup.py"
    if kind is None or is_code or b"celery" not in searchable(raw).lower():
        return
    text, coding = decode(raw, kind)
    if kind is Kind.REQUIREMENTS and (GENERATOR.search(text) or "--hash" in text):
        result.steps.append(f"Regenerate {name} from its input.")
        if "--hash" in text:
            return
    if "constraint" in PurePosixPath(name).name:  # pip refuses extras there
        drivers = frozenset()
    dropped: set[str] = set()

    def replace(found: re.Match[str]) -> str:
        extras = _extras(re.findall(r"[\w-]+", found["extras"] or ""), drivers, dropped)
        package = f"{ENGINE}[{','.join(extras)}]" if extras else ENGINE
        url = found["url"]
        if url is None:
            return package + ENGINE_VERSIONS
        mark = r"\#" if name.endswith("tox.ini") else "#"
        is_git = url.startswith("git+")
        return f"{package} @ {url}" + (f"{mark}subdirectory={SUBDIRECTORY}" if is_git else "")

    if kind is Kind.TOML:
        text = _in_tables(text, drivers, dropped)
    text = WHEEL_NAME.sub(ENGINE_WHEEL, REQUIREMENT.sub(replace, text))
    text = WITH_EXTRAS.sub(_without_celery, text)
    result.changes.append(Change(name, raw, coding.encode(text)))
    if dropped:
        listed = ", ".join(sorted(dropped))
        result.steps.append(f"In {name}, require what you still use of Celery's extras: {listed}.")


def _without_celery(found: re.Match[str]) -> str:
    others = ",".join(each for each in found[2].split(",") if each.strip() != SHIM).strip()
    return f"{found[1]}[{others}]" if others else found[1]


def _extras(old: Iterable[str], drivers: frozenset[str], dropped: set[str]) -> list[str]:
    wanted = {str(each) for each in old} | drivers
    dropped |= wanted - EXTRAS
    return sorted(wanted & EXTRAS)


def _in_tables(text: str, drivers: frozenset[str], dropped: set[str]) -> str:
    """The tables of Poetry, Pixi and Pipenv, and uv's sources."""
    data: Any = parse_toml(text)
    tool = data.get("tool", {})
    found = [(table, drivers) for _, table in tables(data)]
    for table, added in (*found, (tool.get("uv", {}).get("sources", {}), frozenset[str]())):
        for key, entry in table.items():
            extras = entry.get("extras", []) if isinstance(entry, Mapping) else []
            if canonicalize_name(key) in INTEGRATIONS and SHIM in extras:
                extras.remove(SHIM)
        for key in [each for each in table if each.lower() == SHIM]:
            old = table.pop(key)
            entries = [_entry(each, added, dropped) for each in _listed(old)]
            table[ENGINE] = entries if isinstance(old, list) else entries[0]
    for packages in tool.get("poetry", {}).get("extras", {}).values():
        if SHIM in packages:
            packages[packages.index(SHIM)] = ENGINE
    after = tomlkit.dumps(data)
    return after if "\n" in text.replace("\r\n", "") else re.sub(r"\r?\n", "\r\n", after)


def _listed(value: object) -> list[object]:
    return value if isinstance(value, list) else [value]


def _entry(old: object, drivers: frozenset[str], dropped: set[str]) -> object:
    fields: dict[str, Any] = dict(old) if isinstance(old, Mapping) else {"version": old}
    if "version" in fields:
        fields["version"] = ENGINE_VERSIONS
    if "git" in fields:
        fields["subdirectory"] = SUBDIRECTORY
    elif "path" in fields and not fields["path"].endswith(".whl"):  # a clone
        fields["path"] = f"{fields['path'].rstrip('/')}/{SUBDIRECTORY}"
    if extras := _extras(fields.pop("extras", ()), drivers, dropped):
        fields["extras"] = extras
    entry = tomlkit.inline_table()
    entry.update(fields)
    return fields["version"] if fields.keys() == {"version"} else entry

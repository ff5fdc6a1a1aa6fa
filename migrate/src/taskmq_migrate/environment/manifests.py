"""Write the source of taskmq into a file that pins it, in the form that its installer reads."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any

import tomlkit
from tomlkit.items import InlineTable

from taskmq_migrate.model import Kind
from taskmq_migrate.parsing.tomlfile import parse_toml
from taskmq_migrate.requirements.dependencies import SHIM, SHIM_COMMENT, SHIM_VERSIONS, names_shim
from taskmq_migrate.requirements.requirementlists import arrays, tables

from .source import GitSource, Source, WheelSource

__all__ = ["Sourced", "add_source", "is_package_metadata"]

PIN = re.compile(
    rf"(?m)^(?P<before>[^#\r\n]*?\b{SHIM}(?:\[[^\]\n]*\])?){re.escape(SHIM_VERSIONS)}"
    r"(?P<after>[^\r\n]*)"
)
TABLE_AFTER_ENTRY = re.compile(r"(?m)^(\[tool\.uv\.sources\]\r?\ncelery = .*\n)(?=\[)")
"""tomlkit leaves no blank line after a table that it adds between two others."""
READS_REQUIREMENTS = {
    "setup.py": r"(?m)^[^#\n]*",
    "setup.cfg": r"\bfile:.*",
    "pyproject.toml": r"\bfiles? *= *(?:\[[^\]]*|\S*)",
}
"""What precedes the name of a requirements file where a build file reads it."""


@dataclass(frozen=True)
class Sourced:
    """The new text of a file, and what the user still has to do (may be empty)."""

    text: str
    advice: str = ""


def add_source(root: Path, name: str, kind: Kind, text: str, source: Source) -> Sourced:
    """Make the pins on taskmq's ``celery`` in a file installable from ``source``."""
    if kind is Kind.TOML:
        return _in_toml(root, name, text, source)
    if not PIN.search(text):
        return Sourced(text)
    if isinstance(source, GitSource):
        return Sourced(_with_url(text, source, kind))
    if kind is Kind.REQUIREMENTS and not is_package_metadata(root, name):
        return Sourced(_with_find_links(text, name, source))
    folder = shlex.quote(source.folder_from(name))
    return Sourced(text, f"pass --find-links {folder} to pip or uv wherever this file is installed")


def is_package_metadata(root: Path, name: str) -> bool:
    """Whether a build backend may read a requirements file. It accepts no pip options there."""
    path = PurePosixPath(name)
    named = rf"(?<![\w.-]){re.escape(path.name)}"
    for folder in path.parents:
        for build_file, before in READS_REQUIREMENTS.items():
            found = root / folder / build_file
            text = found.read_text("utf-8", "replace") if found.is_file() else ""
            if re.search(before + named, text):
                return True
    return False


def _with_url(text: str, source: GitSource, kind: Kind) -> str:
    def replace(found: re.Match[str]) -> str:
        after = found["after"]
        if after.startswith(";"):
            after = f" {after}"  # Without the space, the marker would be part of the URL.
        if kind is Kind.REQUIREMENTS and not names_shim(source.url):
            after += f"  {SHIM_COMMENT}"
        return f"{found['before']} @ {source.requirement_url}{after}"

    return PIN.sub(replace, text)


def _with_find_links(text: str, name: str, source: WheelSource) -> str:
    folder = source.folder_from(name)
    if re.search(r"""[\s#'"]""", folder):  # pip and uv disagree about quoting.
        folder = source.wheel.parent.as_uri()
    listed = re.findall(r"(?m)^(?:-f|--find-links)[ =]+(\S+)", text)
    if folder in listed:
        return text
    newline = _newline(text)
    return PIN.sub(lambda found: f"--find-links {folder}{newline}{found[0]}", text, count=1)


def _in_toml(root: Path, name: str, text: str, source: Source) -> Sourced:
    data: Any = parse_toml(text)
    folder = (root / name).parent
    tool = data.get("tool", {})
    uses_poetry = "poetry" in tool or (folder / "poetry.lock").exists()
    uses_poetry |= "poetry" in data.get("build-system", {}).get("build-backend", "")
    uses_uv = "uv" in tool or any((each / "uv.lock").exists() for each in (folder, root))
    lists = [keys for keys, array in arrays(data) if any(PIN.match(str(each)) for each in array)]
    for keys, table in tables(data):
        _replace_versions(table, _location(name, source, is_pipfile=len(keys) == 1))
    advice = ""
    if lists and uses_poetry:
        for keys in lists:
            group = ("group", str(keys[1])) if keys[0] == "dependency-groups" else ()
            _add_entry(data, ("tool", "poetry", *group, "dependencies"), _location(name, source))
    if lists and (uses_uv or (not uses_poetry and isinstance(source, WheelSource))):
        _add_entry(data, ("tool", "uv", "sources"), _location(name, source))
    is_plain = bool(lists) and not uses_uv and not uses_poetry
    if is_plain and isinstance(source, GitSource):
        _use_direct_references(data, source)
    elif lists and not uses_poetry and isinstance(source, WheelSource):
        links = shlex.quote(source.folder_from(name))
        advice = f"install with `uv sync`, or with `pip install --find-links {links} .`"
    after = TABLE_AFTER_ENTRY.sub(r"\1\n", tomlkit.dumps(data))
    if "\n" not in text.replace("\r\n", ""):
        after = re.sub(r"\r?\n", _newline(text), after)
    return Sourced(after, advice)


def _location(name: str, source: Source, *, is_pipfile: bool = False) -> dict[str, str]:
    if isinstance(source, WheelSource):
        path = f"{source.folder_from(name)}/{source.wheel.name}"
        return {"file" if is_pipfile else "path": path}
    revision = {"ref" if is_pipfile else "rev": source.revision} if source.revision else {}
    return {"git": source.url, **revision}


def _replace_versions(table: Any, location: dict[str, str]) -> None:
    """In a table of packages, a location takes the place of the version."""
    for key in [each for each in table if each.lower() == SHIM]:
        value = table[key]
        if isinstance(value, list):
            for number, each in enumerate(value):
                if each.get("version") == SHIM_VERSIONS:
                    value[number] = _entry(location, each)
                    _add_comment(value)
        elif isinstance(value, Mapping) and value.get("version") == SHIM_VERSIONS:
            _set_entry(table, key, _entry(location, value))
        elif value == SHIM_VERSIONS:
            _set_entry(table, key, _entry(location, {}))


def _entry(location: dict[str, str], old: Mapping[str, Any]) -> InlineTable:
    entry = tomlkit.inline_table()
    entry.update(location)
    entry.update({key: old[key] for key in old if key not in ("version", "source", "index")})
    return entry


def _set_entry(table: Any, key: str, entry: InlineTable) -> None:
    table[key] = entry
    _add_comment(table[key])


def _add_comment(value: Any) -> None:
    if not names_shim(value.as_string() + value.trivia.comment):
        value.comment(f"{SHIM_COMMENT}  {value.trivia.comment}".strip())


def _add_entry(data: Any, keys: tuple[str, ...], location: dict[str, str]) -> None:
    table = _table_at(data, keys)
    old = table.get(SHIM, {})
    if not isinstance(old, Mapping) or not location.items() <= dict(old).items():
        _set_entry(table, SHIM, _entry(location, {}))


def _table_at(data: Any, keys: tuple[str, ...]) -> Any:
    for number, key in enumerate(keys, 1):
        if key not in data:
            is_inline = isinstance(data, InlineTable)
            data[key] = tomlkit.inline_table() if is_inline else tomlkit.table(number < len(keys))
        data = data[key]
    return data


def _use_direct_references(data: Any, source: GitSource) -> None:
    for _, array in arrays(data):
        for number, item in enumerate(array):
            if PIN.match(str(item)):
                array[number] = _with_url(str(item), source, Kind.TOML)
    if data.get("build-system", {}).get("build-backend") == "hatchling.build":
        _table_at(data, ("tool", "hatch", "metadata"))["allow-direct-references"] = True


def _newline(text: str) -> str:
    return "\r\n" if "\r\n" in text else "\n"

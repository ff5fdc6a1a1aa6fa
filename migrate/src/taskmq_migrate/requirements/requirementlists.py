"""Find the requirement lists in requirements, INI and TOML files."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from tomlkit.items import Array

from taskmq_migrate.model import Span
from taskmq_migrate.parsing.document import Document

__all__ = ["Keys", "arrays", "configured", "has_hashes", "lines", "tables"]

Keys = tuple[str | int, ...]
ARRAYS = (
    "project.dependencies",
    "project.optional-dependencies.*",
    "build-system.requires",
    "dependency-groups.*",
    "tool.uv.dev-dependencies",
    "tool.uv.constraint-dependencies",
    "tool.uv.override-dependencies",
    "tool.pdm.dev-dependencies.*",
    "tool.hatch.envs.*.dependencies",
    "tool.hatch.envs.*.extra-dependencies",
)
TABLES = (
    "tool.poetry.dependencies",
    "tool.poetry.dev-dependencies",
    "tool.poetry.group.*.dependencies",
    "tool.pixi.pypi-dependencies",
    "packages",
    "dev-packages",
)

COMMENT = re.compile(r"(?:^|\s+)#.*$")
OPTIONS = re.compile(
    r"(?i)(install_requires|setup_requires|tests_require|deps|requires|requirements)$"
)
SECTION = re.compile(r"\[(.+)\]\s*$")
KEY = re.compile(r"([\w.-]+)\s*[=:]\s*")


def lines(file: Document) -> Iterator[tuple[str, Span]]:
    """The requirements of a requirements file, comments cut off."""
    for line in file.lines():
        body = COMMENT.sub("", file.source(line))
        requirement = body.strip()
        if requirement:
            start = line.start + len(body) - len(body.lstrip())
            yield requirement, Span(start, start + len(requirement))


def configured(file: Document) -> Iterator[tuple[str, Span]]:
    """The requirements of setup.cfg and tox.ini."""
    section, wanted = "", False
    for line in file.lines():
        text = file.source(line)
        found = SECTION.match(text)
        if found is not None:
            section, wanted = found[1], False
            continue
        if not text.strip() or text.lstrip().startswith(("#", ";")):
            continue
        start = line.start
        if not text[0].isspace():
            key = KEY.match(text)
            extras = section in ("options.extras_require", "extras_require")
            wanted = key is not None and (extras or OPTIONS.match(key[1]) is not None)
            wanted &= section != "bdist_rpm"  # It lists RPM packages.
            start += key.end() if key is not None else 0
        if not wanted:
            continue
        body = COMMENT.sub("", file.text[start : line.end])
        requirement = body.strip()
        # tox writes a condition before a requirement: ``py311: celery``.
        factor = re.match(r"[\w{},!-]+:\s+", requirement)
        if factor is not None:
            requirement = requirement[factor.end() :]
        if requirement:
            begin = start + body.rindex(requirement)
            yield requirement, Span(begin, begin + len(requirement))


def arrays(data: Any) -> Iterator[tuple[Keys, Array]]:
    """Every list of requirements in a pyproject.toml, with its key path."""
    for pattern in ARRAYS:
        for keys, found in _matching(data, pattern.split(".")):
            if isinstance(found, Array):
                yield keys, found


def tables(data: Any) -> Iterator[tuple[Keys, Any]]:
    """Every table whose keys are packages (Poetry, Pixi, Pipfile), with its key path."""
    for pattern in TABLES:
        for keys, found in _matching(data, pattern.split(".")):
            if isinstance(found, Mapping):
                yield keys, found


def _matching(data: Any, pattern: list[str], keys: Keys = ()) -> Iterator[tuple[Keys, Any]]:
    if not pattern:
        yield keys, data
    elif isinstance(data, Mapping):
        for key in list(data):
            if pattern[0] in ("*", key):
                yield from _matching(data[key], pattern[1:], (*keys, key))


def has_hashes(file: Document) -> bool:
    """Whether a requirements file is in hash-checking mode, where only a resolver can edit it."""
    return any("--hash" in requirement for requirement, _ in lines(file))

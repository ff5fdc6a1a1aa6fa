"""Search the project's text for mocks and settings that affect tasks without importing them."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from taskmq_migrate.index.moduleindex import ModuleIndex
from taskmq_migrate.scan.discovery import read
from taskmq_migrate.scan.related import module_index

from .testfiles import find_test_files

__all__ = ["Hints", "find_hints"]

READ_OPTION = re.compile(
    rb"""[."'](_orig_run|\w*autoretry_for|max_retries|rate_limit|retry_\w+)\b(?!["']\s*:)"""
)
"""An option that is read or replaced. The key of a dict does not count."""
ANNOTATED = re.compile(rb"(?:task|CELERY|TASK)_(?:annotations|ANNOTATIONS)")
REPLACED = re.compile(r"""(?:\.|["'])(apply_async|retry|si?)\b(?!\()""")
"""A member that is named and not called: a patch's target, or a part of an assertion."""
OWNER = re.compile(r"(\w*)\W*\Z")
STUB = re.compile(r"""(?m)(?:modules(?:\[|\.setdefault\(|, *\{?\s*)|^\s*)["']([\w.]+)["'][]:,]""")
"""A name that a file may put into ``sys.modules``."""
OVERRIDDEN = re.compile(rb"def apply_async\b")
MOCKED_ANYWHERE = ("apply_async", "retry")
"""These count also where a test reads them from a mock, or from a variable."""


@dataclass
class Hints:
    """Found by patterns, so a match may be a false alarm; that only keeps Celery's form."""

    mocks: set[tuple[str, str]] = field(default_factory=set)
    """A task's function name, and a member that other code may read or replace. No name means all
    tasks."""
    stubs: list[tuple[str, set[str], set[str]]] = field(default_factory=list)
    """Each test that changes ``sys.modules``, with the names that it may stub, and its words."""
    modules: ModuleIndex = field(default_factory=ModuleIndex)
    """All Python files, also those that were not parsed."""
    tests: frozenset[str] = frozenset()
    """The files that only tests use."""


def find_hints(root: Path, paths: Sequence[str], names: frozenset[str]) -> Hints:
    """Scan the project's Python files. ``names`` are those of the tasks."""
    modules = module_index(root, sorted(set(paths)))
    tests = find_test_files(modules, lambda path: read(root / path))
    hints = Hints(modules=modules, tests=tests)
    for path in sorted(set(paths)):
        raw = read(root / path)
        if path in tests or b"mock" in raw:
            hints.mocks.update(_mocks(raw.decode(errors="replace"), names))
        if path in tests and b"sys.modules" in raw:
            text = raw.decode(errors="replace")
            hints.stubs.append((path, set(STUB.findall(text)), set(re.findall(r"\w+", text))))
        read_options = {each.decode() for each in READ_OPTION.findall(raw)}
        if "_orig_run" in read_options or ANNOTATED.search(raw):
            read_options.add("autoretry_for")
        hints.mocks.update(("", each) for each in read_options)
        if OVERRIDDEN.search(raw):
            hints.mocks.add(("", "apply_async"))
    return hints


def _mocks(text: str, names: frozenset[str]) -> Iterator[tuple[str, str]]:
    found = {
        (OWNER.findall(text, max(0, each.start() - 100), each.start())[0], each[1])
        for each in REPLACED.finditer(text)
    }
    named = names.intersection(re.findall(r"\w+", text)) if found else ()
    for owner, member in found:
        if owner in names:
            yield owner, member
        elif owner in ("Task", "CeleryMethods") or (member == "apply_async" and not named):
            yield "", member
        elif member in MOCKED_ANYWHERE:
            yield from ((each, member) for each in named)

"""Convert one file as far as is safe now, and try the last step on it."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import libcst as cst

from taskmq_migrate.edits.markers import IGNORE, is_ignored
from taskmq_migrate.engine import (
    Finding,
    Outcome,
    check_names,
    finding_of,
    open_document,
    settle,
    with_markers,
    without_markers,
)
from taskmq_migrate.index.facts import Facts
from taskmq_migrate.model import Kind, Site, Stage, Status, Target
from taskmq_migrate.parsing.document import Document
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import UnboundName, Unreadable
from taskmq_migrate.registry import select
from taskmq_migrate.rule import AnyRule
from taskmq_migrate.text.textcoding import decode

from .decisions import STAYS
from .markers import relocate
from .survey import extent

__all__ = ["Allowed", "Trial", "try_file"]

RELEASE_RULE = "TMQ036"
CELERY_IMPORT = re.compile(
    r"(?m)^[ \t]*(?:lazy\s+)?(?:from|import) +celery\b(?!\.utils| import u(?:tils|uid)[^,\n]*$)"
)


@dataclass(frozen=True)
class Allowed:
    """What this run may do before the last step. It is the gate for `engine.settle`."""

    rules: frozenset[str]
    unsafe: bool
    paths: frozenset[str]
    """The files to convert."""
    tasks: frozenset[str]
    """The tasks, and the project's own decorators, to convert."""
    calls: frozenset[str]
    """The tasks whose calls may be converted."""

    def __call__(self, file: Document, rule: AnyRule, site: Site) -> bool:
        stage = rule.stage_of(site)
        if stage is Stage.TASK and isinstance(file, PythonFile):
            return site.task in self.tasks or any(
                f"{file.resolver.module}.{function.name.value}" in self.tasks
                and (span := extent(file, function)).start <= site.span.start < span.end
                for function in file.nodes(cst.FunctionDef)
                if function.decorators
            )
        return stage is Stage.ANY or (stage is Stage.CALL and site.task in self.calls)


@dataclass(frozen=True)
class Trial:
    """The versions of a file: ``partial`` without the last step, ``final`` with it."""

    before: bytes
    partial: Outcome
    quiet: Outcome
    """``partial`` without the markers that only concern the last step."""
    final: Outcome
    blockers: list[Finding] = field(default_factory=list)
    """What the last step would leave behind, by the lines of the file as it is now."""
    changes_in_last_step: bool = False
    todo: list[Finding] = field(default_factory=list)
    """Like ``blockers``, for the markers that allow the last step."""


def try_file(
    root: Path, facts: Facts, allowed: Allowed, item: tuple[str, Kind, Sequence[Finding]]
) -> Trial:
    """``item`` is the file, its kind, and the findings that the planner has for it."""
    path, kind, known = item
    try:
        raw = (root / path).read_bytes()
    except OSError as error:
        return _failed(path, b"", f"cannot be read: {error.strerror}")
    try:
        return _try(path, kind, raw, facts, allowed, known)
    except UnboundName as problem:
        outcome = Outcome(path, error=str(problem))
        blocker = Finding(path, 1, 1, "TMQ190", str(problem), Status.REPORTED)
        return Trial(raw, outcome, outcome, outcome, [blocker])
    except Unreadable as problem:
        return _failed(path, raw, str(problem))


def _failed(path: str, raw: bytes, error: str) -> Trial:
    outcome = Outcome(path, error=error)
    is_relevant = not raw or b"elery" in raw or b"apply_async" in raw
    blocker = Finding(path, 1, 1, "TMQ190", f"{error}; fix or exclude it", Status.REPORTED)
    return Trial(raw, outcome, outcome, outcome, [blocker] if is_relevant else [])


def _try(
    path: str, kind: Kind, raw: bytes, facts: Facts, allowed: Allowed, known: Sequence[Finding]
) -> Trial:
    rules = [each for each in select(Target.NATIVE) if each.id in allowed.rules]
    early = [each for each in rules if each.stage_of() < Stage.APP and path in allowed.paths]
    text, coding = decode(raw, kind)
    original = open_document(path, kind, text, facts)
    known = [each for each in known if not is_ignored(original, each.line, each.rule)]
    partial = settle(original, early, allowed.unsafe, allowed)
    settled = {each.id for each in early if each.stage_of() is Stage.ANY}
    settled -= {rule.id for rule, _ in partial.left}
    final = settle(partial.file, [each for each in rules if each.id not in settled], allowed.unsafe)
    check_names(original, partial)

    left = [finding_of(final.file, rule, site) for rule, site in final.left]
    unconverted = [
        (finding, site.blocks)
        for finding, (rule, site) in zip(left, final.left, strict=True)
        if finding.status is not Status.REPORTED and (kind is Kind.PYTHON or rule.stage_of())
    ]
    blocking = [finding for finding, blocks in unconverted if blocks]
    todo = [finding for finding, blocks in unconverted if not blocks]
    is_checked = not blocking and kind is Kind.PYTHON and not IGNORE.search(text)
    if is_checked and (found := CELERY_IMPORT.search(final.file.text)):
        line = final.file.position(found.end())[0]
        blocking = [Finding(path, line, 1, "TMQ190", "this import remains", Status.REPORTED)]

    stages = [rule.stage_of(site) for rule, site in final.left]
    urgent = [each for each, stage in zip(left, stages, strict=True) if stage <= Stage.TASK]
    urgent = relocate(urgent, final.file, partial.file)
    urgent += relocate([n for n in known if n.message.startswith(STAYS)], original, partial.file)
    remaining = [*urgent, *relocate(known, original, partial.file)]
    remaining += relocate([each for each in left if each not in todo], final.file, partial.file)
    quiet = coding.encode(with_markers(partial.file, urgent))
    marked = coding.encode(with_markers(partial.file, {*remaining}))
    blockers = [*relocate(blocking, final.file, original), *known]
    if not blockers:  # Otherwise this version is never written.
        check_names(partial.file, final)
    bare = without_markers(final.file)
    finished = coding.encode(with_markers(bare, relocate(left, final.file, bare)))
    # The last step removes what this rule looks for, and the pins that tell the release go now.
    done = [finding_of(partial.file, *each) for each in partial.left if each[0].id == RELEASE_RULE]
    done += partial.converted
    return Trial(
        raw,
        _outcome(path, raw, marked, [*done, *remaining]),
        _outcome(path, raw, quiet, [*done, *urgent]),
        _outcome(path, raw, finished, [*done, *final.converted, *left]),
        blockers,
        bool(final.converted),
        relocate(todo, final.file, original),
    )


def _outcome(path: str, raw: bytes, after: bytes, findings: list[Finding]) -> Outcome:
    return Outcome(path, after if after != raw else None, tuple(sorted(set(findings))))

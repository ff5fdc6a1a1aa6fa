"""A run of the rules, followed by the steps that need ``--source`` or a view of several files."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import PurePosixPath

from taskmq_migrate.dependencies import SHIM_VERSIONS
from taskmq_migrate.discovery import find_files
from taskmq_migrate.engine import Finding, Outcome
from taskmq_migrate.kinds import kind_of
from taskmq_migrate.model import Kind, Status
from taskmq_migrate.problems import Unreadable
from taskmq_migrate.project import Change, Result, Run
from taskmq_migrate.textcoding import decode

from .locks import LOCK_FILES, compile_advice, lock_advice
from .manifests import add_source
from .source import WHEEL, GitSource, Source, WheelSource
from .upgrade import stale_source_advice, with_current_wheel

__all__ = ["Conversion", "lacks_source", "prepare_environment"]

RULES = {
    Kind.REQUIREMENTS: "TMQ001",
    Kind.TOML: "TMQ002",
    Kind.INI: "TMQ004",
    Kind.PYTHON: "TMQ005",
    Kind.DOCKERFILE: "TMQ009",
    Kind.MAKEFILE: "TMQ009",
    Kind.SHELL: "TMQ009",
    Kind.YAML: "TMQ009",
}
"""The rule under which findings are reported for each kind of file; skipping it skips them."""
PIN = SHIM_VERSIONS.encode()
GIT_HAS_NO_HASH = ". pip cannot check hashes for a git URL, so use a wheel folder as --source"


@dataclass(frozen=True)
class Conversion(Run):
    """A run, and where the converted project gets taskmq from."""

    source: Source | None = None


def prepare_environment(plan: Conversion, result: Result) -> Result:
    """Add the source of taskmq and the stale lock files to the result of a run."""
    if plan.clean_markers:
        return result
    selected = {each.id for each in plan.rules}
    failed = {each.path for each in result.failed}
    update = _Update(plan, result)
    for name in find_files(plan.root, plan.paths, plan.exclude):
        kind = kind_of(name)
        if kind is None or RULES.get(kind) not in selected or name in failed:
            continue
        if kind is not Kind.PYTHON or PurePosixPath(name).name == "setup.py":
            update.visit(name, kind)
    result.outcomes = sorted(update.outcomes.values(), key=lambda each: each.path)
    result.changes = sorted(update.changes.values(), key=lambda each: each.path)
    return result


def lacks_source(plan: Conversion, result: Result) -> bool:
    """Whether the run pins taskmq without telling installers where to find it."""
    is_pinned = any(PIN in each.after and PIN not in each.before for each in result.changes)
    return is_pinned and plan.source is None


class _Update:
    def __init__(self, plan: Conversion, result: Result) -> None:
        self.plan = plan
        self.result = result
        self.outcomes = {each.path: each for each in result.outcomes}
        self.changes = {each.path: each for each in result.changes}

    def visit(self, name: str, kind: Kind) -> None:
        try:
            change = self.changes.get(name)
            before = change.before if change else (self.plan.root / name).read_bytes()
            after = change.after if change else before
            if self.plan.source is not None and PIN in after:
                self._add_source(Change(name, before, after), kind, self.plan.source)
            if b"celery" in after:
                self._upgrade(name, before, kind)
            if kind is Kind.REQUIREMENTS and b"celery" in before:
                self._check_compiled(name, decode(before, kind)[0])
            elif kind is Kind.TOML:
                self._check_locks(PurePosixPath(name))
        except (OSError, Unreadable) as error:
            self.changes.pop(name, None)
            self.outcomes[name] = Outcome(name, error=f"cannot be read: {error}")

    def _upgrade(self, name: str, before: bytes, kind: Kind) -> None:
        change = self.changes.get(name, Change(name, before, before))
        text, coding = decode(change.after, kind)
        new = with_current_wheel(text)
        if new != text:
            self._rewrite(change, kind, coding.encode(new), "the wheel of taskmq is upgraded")
            if not isinstance(self.plan.source, WheelSource):
                advice = f"put {WHEEL} beside the earlier wheel"
                self._note(name, RULES[kind], advice, Status.REPORTED)
        self._note(name, RULES[kind], stale_source_advice(new, self.plan.source), Status.REPORTED)

    def _rewrite(self, change: Change, kind: Kind, after: bytes, message: str) -> None:
        name = change.path
        self.changes[name] = replace(change, after=after)
        self._note(name, RULES[kind], message, Status.CONVERTED)
        self.outcomes[name] = replace(self.outcomes[name], after=after)

    def _add_source(self, change: Change, kind: Kind, source: Source) -> None:
        name = change.path
        text, coding = decode(change.after, kind)
        sourced = add_source(self.plan.root, name, kind, text, source)
        if sourced.text != text:
            after = coding.encode(sourced.text)
            self._rewrite(change, kind, after, "the source of taskmq is added")
        self._note(name, RULES[kind], sourced.advice, Status.REPORTED)

    def _check_compiled(self, name: str, text: str) -> None:
        advice = compile_advice(name, text, needs_links=isinstance(self.plan.source, WheelSource))
        if advice and "--hash" in text and isinstance(self.plan.source, GitSource):
            advice += GIT_HAS_NO_HASH
        self._note(name, RULES[Kind.REQUIREMENTS], advice, Status.REPORTED)

    def _check_locks(self, manifest: PurePosixPath) -> None:
        for lock, (made_from, _) in LOCK_FILES.items():
            name = manifest.with_name(lock).as_posix()
            path = self.plan.root / name
            if made_from == manifest.name and path.is_file():
                advice = lock_advice(name, path.read_text("utf-8", "replace"))
                self.result.seen += bool(advice)
                self._note(name, RULES[Kind.TOML], advice, Status.REPORTED)

    def _note(self, name: str, rule: str, message: str, status: Status) -> None:
        if message:
            outcome = self.outcomes.get(name, Outcome(name))
            findings = (*outcome.findings, Finding(name, 1, 1, rule, message, status))
            self.outcomes[name] = replace(outcome, findings=tuple(sorted(findings)))

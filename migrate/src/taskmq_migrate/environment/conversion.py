"""A run of the rules, followed by the steps that need ``--source`` or a view of several files."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import PurePosixPath

from taskmq_migrate.engine import Finding, Outcome
from taskmq_migrate.model import Kind, Status
from taskmq_migrate.problems import Unreadable
from taskmq_migrate.project import Change, Result, Run
from taskmq_migrate.requirements.dependencies import SHIM_VERSIONS
from taskmq_migrate.scan.discovery import find_files
from taskmq_migrate.text.kinds import kind_of
from taskmq_migrate.text.textcoding import decode, searchable

from .dockerfiles import with_wheel
from .drivers import with_extra
from .ignore_files import kept_by_docker, kept_by_git
from .locks import LOCK_FILES, compile_advice, lock_advice
from .manifests import add_source
from .other_commands import lines_with_commands
from .python_version import old_pythons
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
MANIFESTS = (Kind.REQUIREMENTS, Kind.TOML, Kind.INI, Kind.PYTHON)
PACKAGES = ("TMQ007", "TMQ100", "TMQ152", "TMQ185")
"""The rules that change requirements other than that of ``celery``."""
LIFTED = "check the changed requirements, and test the code that uses these packages"
OTHER_COMMAND = "this file is not converted; if it starts celery, change that to taskmq"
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
    names = [each for each in find_files(plan.root, plan.paths, plan.exclude) if each not in failed]
    if any((each.rule, each.status) == ("TMQ100", Status.CONVERTED) for each in result.findings):
        update.after_last_step()
    for name in names:
        kind = kind_of(name)
        if kind is None or RULES.get(kind) not in selected:
            continue
        if kind is not Kind.PYTHON or PurePosixPath(name).name == "setup.py":
            update.visit(name, kind)
    if isinstance(plan.source, WheelSource) and "TMQ009" in selected:
        update.ship_wheel([each for each in names if kind_of(each) is Kind.DOCKERFILE], plan.source)
    for each in result.findings:
        if (each.rule, each.status) == ("TMQ007", Status.CONVERTED):
            update.note(each.path, each.rule, f"{each.message}; {LIFTED}", line=each.line)
    for each in old_pythons(plan.root, names) if "TMQ007" in selected else ():
        update.note(each.path, each.rule, each.message, line=each.line)
    result.outcomes = sorted(update.outcomes.values(), key=lambda each: each.path)
    result.changes = sorted(update.changes.values(), key=lambda each: each.path)
    return result


def lacks_source(plan: Conversion, result: Result) -> bool:
    """Whether the run pins taskmq without telling installers where to find it."""
    is_pinned = any(_has_pin(each.after) and not _has_pin(each.before) for each in result.changes)
    return is_pinned and plan.source is None


def _has_pin(raw: bytes) -> bool:
    return PIN in searchable(raw)


class _Update:
    def __init__(self, plan: Conversion, result: Result) -> None:
        self.plan = plan
        self.result = result
        self.outcomes = {each.path: each for each in result.outcomes}
        self.changes = {each.path: each for each in result.changes}
        self.manifests: set[str] = set()
        """The files that require taskmq, or will once they are compiled again."""

    def visit(self, name: str, kind: Kind) -> None:
        with self._reading(name):
            change = self._change(name)
            words = searchable(change.after)
            if kind in MANIFESTS and (PIN in words or WHEEL.encode() in words):
                self.manifests.add(name)
            if self.plan.source is not None and PIN in words:
                self._add_source(change, kind, self.plan.source)
            if b"celery" in words:
                self._upgrade(name, kind)
            if kind is Kind.REQUIREMENTS and b"celery" in searchable(change.before):
                self._check_compiled(name, decode(change.before, kind)[0])
            elif kind is Kind.TOML:
                self._check_locks(PurePosixPath(name))

    def ship_wheel(self, dockerfiles: list[str], source: WheelSource) -> None:
        """Bring the wheel into the repository and into the images."""
        for name in dockerfiles:
            with self._reading(name):
                change = self._change(name)
                if not self.manifests and not _has_pin(change.after):
                    continue
                text, coding = decode(change.after, Kind.DOCKERFILE)
                access = with_wheel(name, text, self.manifests, source)
                if access.text != text:
                    after = coding.encode(access.text)
                    self._rewrite(change, Kind.DOCKERFILE, after, "taskmq's wheel is copied")
                for line, message in access.advice:
                    self.note(name, "TMQ009", message, line=line)
                if access.context is not None:
                    for each in (f"{name}.dockerignore", access.context / ".dockerignore"):
                        self._unignore(str(each), access.context, source, kept_by_docker)
        is_used = self.manifests or any(_has_pin(each.after) for each in self.changes.values())
        if is_used and source.wheel.is_relative_to(source.root):
            for folder in PurePosixPath(source.wheel.relative_to(source.root)).parents:
                self._unignore(str(folder / ".gitignore"), folder, source, kept_by_git)

    def after_last_step(self) -> None:
        """Require the store's driver, and name the commands that no rule has seen."""
        extra, is_required = self.plan.answers.extra, False
        for name in find_files(self.plan.root, (self.plan.root,), self.plan.exclude):
            kind = kind_of(name)
            if kind is None and name not in self.outcomes:
                for line, _ in lines_with_commands(self.plan.root, name):
                    self.note(name, "TMQ150", OTHER_COMMAND, line=line)
            elif extra and kind and (kind in MANIFESTS[:-1] or name.endswith("setup.py")):
                with self._reading(name):
                    is_required |= self._require(name, kind, extra)
        if extra and not is_required and self.result.plan and self.result.plan.app:
            self.note(
                self.result.plan.app, "TMQ100", f"the store needs celery[{extra}]; install it"
            )

    def _require(self, name: str, kind: Kind, extra: str) -> bool:
        change = self._change(name)
        if b"celery" not in searchable(change.after) or "constraint" in name:  # pip refuses extras
            return False
        text, coding = decode(change.after, kind)
        if "--hash" not in text and (new := with_extra(kind, text, extra)) != text:
            self._rewrite(change, kind, coding.encode(new), f"celery gets [{extra}]", "TMQ100")
            return True
        return re.search(rf"(?m)^\W*celery\b.*\b{extra}\b", text) is not None

    @contextmanager
    def _reading(self, name: str) -> Iterator[None]:
        try:
            yield
        except (OSError, Unreadable) as error:
            self.changes.pop(name, None)
            self.outcomes[name] = Outcome(name, error=f"cannot be read: {error}")

    def _change(self, name: str) -> Change:
        """The file as it was, and as the run leaves it so far."""
        if name in self.changes:
            return self.changes[name]
        raw = (self.plan.root / name).read_bytes()
        return Change(name, raw, raw)

    def _unignore(
        self,
        name: str,
        base: PurePosixPath,
        source: WheelSource,
        keep: Callable[[str, PurePosixPath], str],
    ) -> None:
        path = self.plan.root / name
        if not path.is_file() or path.is_symlink():
            return
        with self._reading(name):
            change = self._change(name)
            text = change.after.decode("utf-8", "surrogateescape")
            new = keep(text, PurePosixPath(source.wheel.relative_to(source.root / base)))
            if new != text:
                self.result.seen += name not in self.changes
                after = new.encode("utf-8", "surrogateescape")
                self._rewrite(change, Kind.DOCKERFILE, after, "taskmq's wheel is no longer ignored")

    def _upgrade(self, name: str, kind: Kind) -> None:
        change = self._change(name)
        text, coding = decode(change.after, kind)
        new = with_current_wheel(text)
        if new != text:
            self._rewrite(change, kind, coding.encode(new), "the wheel of taskmq is upgraded")
            if not isinstance(self.plan.source, WheelSource):
                self.note(name, RULES[kind], f"put {WHEEL} beside the earlier wheel")
        self.note(name, RULES[kind], stale_source_advice(new, self.plan.source))

    def _rewrite(
        self, change: Change, kind: Kind, after: bytes, message: str, rule: str = ""
    ) -> None:
        name = change.path
        self.changes[name] = replace(change, after=after)
        self.note(name, rule or RULES[kind], message, Status.CONVERTED)
        self.outcomes[name] = replace(self.outcomes[name], after=after)

    def _add_source(self, change: Change, kind: Kind, source: Source) -> None:
        if kind is Kind.DOCKERFILE and isinstance(source, WheelSource):
            return  # see `ship_wheel`
        name = change.path
        text, coding = decode(change.after, kind)
        sourced = add_source(self.plan.root, name, kind, text, source)
        if sourced.text != text:
            after = coding.encode(sourced.text)
            self._rewrite(change, kind, after, "the source of taskmq is added")
        self.note(name, RULES[kind], sourced.advice)

    def _check_compiled(self, name: str, text: str) -> None:
        advice = compile_advice(name, text, needs_links=isinstance(self.plan.source, WheelSource))
        if advice:
            self.manifests.add(name)
        if advice and "--hash" in text and isinstance(self.plan.source, GitSource):
            advice += GIT_HAS_NO_HASH
        self.note(name, RULES[Kind.REQUIREMENTS], advice)

    def _check_locks(self, manifest: PurePosixPath) -> None:
        findings = self.outcomes.get(str(manifest), Outcome("")).findings
        is_edited = any(
            each.status is Status.CONVERTED and each.rule in PACKAGES for each in findings
        )
        for lock, (made_from, command) in LOCK_FILES.items():
            name = manifest.with_name(lock).as_posix()
            path = self.plan.root / name
            if made_from == manifest.name and path.is_file():
                advice = lock_advice(name, path.read_text("utf-8", "replace"))
                if is_edited and not advice:
                    advice = f"the requirements change; after apply, run `{command}`"
                self.result.seen += bool(advice)
                self.note(name, RULES[Kind.TOML], advice)

    def note(
        self, name: str, rule: str, message: str, status: Status = Status.REPORTED, line: int = 1
    ) -> None:
        if message:
            outcome = self.outcomes.get(name, Outcome(name))
            findings = (*outcome.findings, Finding(name, line, 1, rule, message, status))
            self.outcomes[name] = replace(outcome, findings=tuple(sorted(findings)))

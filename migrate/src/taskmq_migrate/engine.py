"""Runs rules on one file until nothing changes: a pure step from bytes to bytes and findings."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from .edits.imports import DIRECTIVES, change_imports
from .edits.longlines import with_wrapped_lines
from .edits.markers import clean, is_ignored, is_marked, marker_edits
from .index.facts import Facts
from .model import Action, Edit, Kind, NewImport, Safety, Site, Span, Stage, Status
from .parsing.document import Document
from .parsing.pythonfile import PythonFile
from .parsing.tomlfile import TomlFile
from .parsing.unbound import unbound_names
from .parsing.yamlfile import YamlFile
from .problems import UnboundName, Unreadable
from .rule import AnyRule
from .text.editing import EditTree
from .text.quotes import match_quotes
from .text.textcoding import decode

__all__ = [
    "Finding",
    "Gate",
    "Outcome",
    "Settled",
    "check_names",
    "drops_directive",
    "finding_of",
    "is_unsafe",
    "open_document",
    "rewrite",
    "settle",
    "unmark",
    "with_markers",
    "without_markers",
]

Gate = Callable[[Document, AnyRule, Site], bool]
"""Says whether a site may be converted while the project still has its Celery app."""

PASSES = 10
"""The maximum rounds of edits per file. Edits that wait for others rarely need a third."""


@dataclass(frozen=True, order=True)
class Finding:
    """The outcome of one site."""

    path: str
    line: int
    column: int
    rule: str
    message: str
    status: Status


@dataclass(frozen=True)
class Outcome:
    """The outcome of one file. ``after`` is None if it is unchanged."""

    path: str
    after: bytes | None = None
    findings: tuple[Finding, ...] = ()
    error: str = ""


@dataclass(frozen=True)
class Settled:
    """A file that the rules no longer change, what they converted, and the sites they left."""

    file: Document
    converted: list[Finding]
    left: list[tuple[AnyRule, Site]]


@dataclass
class _Step:
    """One round over a file."""

    tree: EditTree
    converted: list[Finding] = field(default_factory=list)
    left: list[tuple[AnyRule, Site]] = field(default_factory=list)


def open_document(path: str, kind: Kind, text: str, facts: Facts) -> Document:
    """Parse a file according to its kind. Raises `Unreadable`."""
    if kind is Kind.PYTHON:
        return PythonFile(path, text, facts)
    if kind is Kind.TOML:
        return TomlFile(path, text, facts)
    if kind is Kind.YAML:
        return YamlFile(path, text, facts)
    return Document(path, kind, text, facts)


def rewrite(
    path: str, kind: Kind, raw: bytes, facts: Facts, rules: Sequence[AnyRule], unsafe: bool
) -> Outcome:
    """Run every rule for this kind of file. A file that cannot be read is an outcome too."""
    try:
        text, coding = decode(raw, kind)
        original = open_document(path, kind, text, facts)
        settled = settle(original, rules, unsafe)
        check_names(original, settled)
        findings = [*settled.converted, *(finding_of(settled.file, *each) for each in settled.left)]
        after = coding.encode(with_markers(settled.file, findings))
    except Unreadable as problem:
        return Outcome(path, error=str(problem))
    return Outcome(path, after if after != raw else None, tuple(sorted(findings)))


def unmark(path: str, kind: Kind, raw: bytes) -> Outcome:
    """Take the markers out of a file, and do nothing else."""
    try:
        text, coding = decode(raw, kind)
        after = coding.encode(without_markers(open_document(path, kind, text, Facts())).text)
    except Unreadable as problem:
        return Outcome(path, error=str(problem))
    return Outcome(path, after if after != raw else None)


def settle(
    file: Document, rules: Sequence[AnyRule], unsafe: bool, gate: Gate | None = None
) -> Settled:
    """Apply the rules until nothing changes; with a ``gate``, only the sites that it allows.
    Raises `Unreadable`."""
    fitting = [each for each in rules if file.kind in each.kinds]
    converted: list[Finding] = []
    original = file.text
    for _ in range(PASSES):
        file.keeps_celery_app = gate is not None
        step = _round(file, fitting, unsafe, gate)
        if not step.tree:
            left = _without_fallbacks(file, step.left)
            return Settled(file, converted, [each for each in left if not _ignores(file, *each)])
        converted += step.converted
        text = step.tree.render()
        if file.kind is Kind.PYTHON:
            text = match_quotes(file.text, text)
        names = ", ".join(sorted({each.rule for each in step.converted}))
        try:
            file = open_document(file.path, file.kind, text, file.facts)
            if isinstance(file, PythonFile):
                file = with_wrapped_lines(file, original)
        except Unreadable as problem:
            raise Unreadable(f"{names} would break it ({problem}): please report this") from None
    names = ", ".join(sorted({each.rule for each in step.converted}))
    raise Unreadable(f"{names} kept changing the file without converging: please report this")


def check_names(before: Document, settled: Settled) -> None:
    """Raises `UnboundName` if the rules have left a name without its definition or import."""
    after = settled.file
    if after is before or not (isinstance(before, PythonFile) and isinstance(after, PythonFile)):
        return
    names = unbound_names(after)
    if names and (lost := sorted(names - unbound_names(before))):
        rules = ", ".join(sorted({each.rule for each in settled.converted}))
        raise UnboundName(
            f"not written, because {', '.join(lost)} would be undefined after {rules}: convert "
            "this file by hand, and please report this"
        )


def _ignores(file: Document, rule: AnyRule, site: Site) -> bool:
    return not site.is_fatal and is_ignored(file, file.position(site.span.start)[0], rule.id)


def _without_fallbacks(
    file: Document, left: list[tuple[AnyRule, Site]]
) -> list[tuple[AnyRule, Site]]:
    if not any(rule.is_fallback for rule, _ in left):
        return left
    explained = {
        file.statement_start(site.span.start)
        for rule, site in left
        if not rule.is_fallback and site.action is not Action.REPORT
    }
    return [
        (rule, site)
        for rule, site in left
        if not rule.is_fallback or file.statement_start(site.span.start) not in explained
    ]


def _round(file: Document, rules: Sequence[AnyRule], unsafe: bool, gate: Gate | None) -> _Step:
    """Apply all non-conflicting edits; the rest wait for the next round."""
    step = _Step(EditTree(file.text))
    wanted: dict[NewImport, int] = {}
    released: list[Span] = []
    for rule in rules:
        if rule.strict_words and not any(each in file.text for each in rule.words):
            continue
        for site in rule.sites(file):  # type: ignore[arg-type]  # the rule's kinds match the file
            if site.action is not Action.CONVERT or (is_unsafe(rule, site) and not unsafe):
                step.left.append((rule, site))
                continue
            if gate is not None and not gate(file, rule, site):
                continue
            comments = _dropped(file, site)
            if comments and drops_directive(file, site):
                why = "not changed: the code to be replaced contains a comment for another tool"
                step.left.append((rule, site.marked(why)))
            elif step.tree.add((*_above(file, site, comments), *site.edits)):
                step.converted.append(_finding(file, rule, site, Status.CONVERTED))
                if site.notice and rule.stage_of(site) is Stage.APP:  # A task's is in the plan.
                    note = file.report(site.span, site.notice)
                    step.converted.append(_finding(file, rule, note, Status.REPORTED))
                start = min([site.span.start, *(each.start for each in site.edits)])
                wanted |= {each: min(start, wanted.get(each, start)) for each in site.imports}
                released += site.released
            elif not step.tree:
                raise Unreadable(f"{rule.id} contradicts itself: please report this")
    if isinstance(file, PythonFile) and (wanted or released):
        change_imports(file, wanted, released, step.tree.add)
    return step


def is_unsafe(rule: AnyRule, site: Site) -> bool:
    """Whether converting a site needs ``--unsafe``."""
    return (site.safety or rule.safety) is Safety.UNSAFE


def drops_directive(file: Document, site: Site) -> bool:
    """Whether converting a site would remove a comment such as ``# noqa``."""
    return any(each.startswith(DIRECTIVES) for each in _dropped(file, site))


def _dropped(file: Document, site: Site) -> list[str]:
    """The comments that the edits of a site would remove."""
    if not any("#" in file.text[edit.start : edit.end] for edit in site.edits):
        return []
    return [
        file.source(comment)
        for comment in file.comments()
        if any(
            edit.start <= comment.start
            and comment.end <= edit.end
            and not any(
                isinstance(part, Span) and part.start <= comment.start and comment.end <= part.end
                for part in edit.parts
            )
            for edit in site.edits
        )
    ]


def _above(file: Document, site: Site, comments: Sequence[str]) -> tuple[Edit, ...]:
    """An edit that puts comments on their own lines, above the statement that contained them."""
    if not comments:
        return ()
    start = file.statement_start(min(edit.start for edit in site.edits))
    line = file.text[start:]
    indent = line[: len(line) - len(line.lstrip(" \t\f"))].replace("\f", "")
    return (file.insert(start, "".join(f"{indent}{each}{file.newline}" for each in comments)),)


def with_markers(file: Document, findings: Iterable[Finding]) -> str:
    """The text with a marker for each marked finding, unless it has that marker already."""
    tree, placed = EditTree(file.text), set[tuple[str, int]]()
    wanted = Counter[str]()
    missing: list[tuple[int, str, str]] = []
    for finding in sorted(findings):
        if finding.status is not Status.MARKED:
            continue
        start = file.line_starts[min(finding.line, len(file.line_starts)) - 1]
        line = file.text[start:].partition("\n")[0].rstrip()
        indent = len(line) - len(line.lstrip(" \t"))
        offset = start + max(indent, min(finding.column, len(line)) - 1)
        place, text = (
            (finding.rule, file.statement_start(offset)),
            f"{finding.rule}): {finding.message}",
        )
        if place in placed:
            continue
        placed.add(place)
        wanted[text] += 1
        if not is_marked(file, offset, finding.rule) and file.text.count(text) < wanted[text]:
            missing.append((offset, finding.rule, finding.message))
    tree.add(tuple(marker_edits(file, missing)))
    return tree.render()


def without_markers(file: Document) -> Document:
    """Raises `Unreadable`."""
    if "taskmq-migrate TMQ" not in file.text:
        return file
    tree = EditTree(file.text)
    tree.add(tuple(clean(file)))
    return open_document(file.path, file.kind, tree.render(), file.facts)


def finding_of(file: Document, rule: AnyRule, site: Site) -> Finding:
    """The finding for a site that was not converted."""
    statuses = {Action.MARK: Status.MARKED, Action.CONVERT: Status.UNSAFE}
    return _finding(file, rule, site, statuses.get(site.action, Status.REPORTED))


def _finding(file: Document, rule: AnyRule, site: Site, status: Status) -> Finding:
    line, column = file.position(site.span.start)
    return Finding(file.path, line, column, rule.id, site.message, status)

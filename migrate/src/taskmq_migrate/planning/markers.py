"""Put markers that were found in one version of a file into another version."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from difflib import SequenceMatcher

from taskmq_migrate.edits.markers import is_marked, marker_edits
from taskmq_migrate.engine import Finding
from taskmq_migrate.model import Status
from taskmq_migrate.parsing.document import Document
from taskmq_migrate.text.editing import EditTree

__all__ = ["line_map", "relocate", "with_markers"]

EXACT_LINES = 500


def relocate(findings: Sequence[Finding], source: Document, target: Document) -> list[Finding]:
    """The findings of ``source``, with the lines of ``target`` that correspond to theirs."""
    if not findings or source.text == target.text:
        return list(findings)
    move = line_map(source, target)
    return [dataclasses.replace(each, line=move(each.line)) for each in findings]


def line_map(source: Document, target: Document) -> Callable[[int], int]:
    """A function from a line number of ``source`` to the corresponding one of ``target``."""
    old, new = ([file.source(line) for line in file.lines()] for file in (source, target))
    # Without autojunk, the time grows with the square of the number of repeated lines.
    blocks = SequenceMatcher(None, old, new, autojunk=len(old) > EXACT_LINES).get_opcodes()

    def move(number: int) -> int:
        index = min(number, len(old)) - 1
        tag, start, _, first, last = next(each for each in blocks if each[1] <= index < each[2])
        line = first + index - start if tag == "equal" else _closest(old[index], new, first, last)
        return min(line, len(new) - 1) + 1

    return move


def _closest(text: str, lines: Sequence[str], first: int, last: int) -> int:
    def likeness(index: int) -> float:
        is_comment = lines[index].lstrip().startswith("#")
        return -1.0 if is_comment else SequenceMatcher(None, text, lines[index]).ratio()

    return max(range(first, last), key=likeness, default=first)


def with_markers(file: Document, findings: Iterable[Finding]) -> str:
    """The text with a marker for each marked finding, unless it has that marker already."""
    tree, placed = EditTree(file.text), set[tuple[str, int]]()
    wanted = Counter[str]()
    missing: list[tuple[int, str, str]] = []
    for finding in sorted(findings):
        if finding.status is not Status.MARKED:
            continue
        start = file.line_starts[min(finding.line, len(file.line_starts)) - 1]
        line = file.text[start:]
        offset = start + len(line) - len(line.lstrip(" \t"))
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

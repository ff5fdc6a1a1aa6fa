"""Read the entries of a literal beat schedule, and later changes to them."""

from __future__ import annotations

import json
from dataclasses import dataclass, field

import libcst as cst

from taskmq_migrate.arguments import dict_items, is_literal
from taskmq_migrate.model import Edit, NewImport
from taskmq_migrate.names import literal_text
from taskmq_migrate.problems import Unclear
from taskmq_migrate.pythonfile import PythonFile

from .schedules import rule_of
from .signatures import references_to

__all__ = ["Schedules", "changed_later", "entries_of"]

Fields = dict[str, cst.BaseExpression]


FIELDS = frozenset({"task", "schedule", "args", "kwargs", "options", "relative"})


@dataclass
class Schedules:
    """The calls of ``cron`` and ``every`` that replace the entries of a beat schedule."""

    calls: list[str] = field(default_factory=list)
    imports: list[NewImport] = field(default_factory=list)
    released: list[cst.CSTNode] = field(default_factory=list)
    values: list[cst.BaseExpression] = field(default_factory=list)

    @classmethod
    def of(
        cls,
        file: PythonFile,
        value: cst.BaseExpression,
        zone: str,
        entries: dict[str, Fields | None] | None = None,
    ) -> Schedules:
        """``zone`` is the code that reads the app's time zone, if any. Raises `Unclear`."""
        entries = entries_of(value) if entries is None else entries
        if entries is None:
            raise Unclear("write the beat schedule as one dict literal")
        made = cls(values=[value])
        for name, fields in entries.items():
            try:
                made._add(file, name, fields or {}, zone)
            except Unclear as problem:
                raise Unclear(f"schedule {name!r}: {problem}") from None
        return made

    def lines(self, newline: str) -> str:
        """One call per line, to go between brackets."""
        return "".join(f"{newline}    {each}," for each in self.calls) + newline * bool(self.calls)

    def _add(self, file: PythonFile, name: str, fields: Fields, zone: str) -> None:
        if not {"task", "schedule"} <= fields.keys() <= FIELDS:
            raise Unclear("write the entry as a dict with task, schedule, args, kwargs and options")
        if "relative" in fields and not is_literal(fields["relative"], "False"):
            raise Unclear("taskmq has no relative intervals; use a crontab")
        options = dict_items(fields["options"]) if "options" in fields else {}
        if options is None or not options.keys() <= {"queue", "expires"}:
            raise Unclear("only the options queue and expires can be converted")
        rule = rule_of(file, fields["schedule"])
        function, imports = file.import_as(f"taskmq.schedule.{rule.function}", fields["task"])
        arguments = [file.source(file.whole(fields["task"])), rule.arguments(file, zone)]
        arguments.append(f"name={json.dumps(name, ensure_ascii=False)}")
        given = [key for key in ("args", "kwargs", "options") if key in fields]
        arguments += [
            f"{key}={file.source(file.whole(fields[key]))}"
            for key in given
            if not is_literal(fields[key], "None")
        ]
        self.calls.append(f"{function}({', '.join(arguments)})")
        self.imports += [*imports, *rule.imports]
        self.released += rule.released


def entries_of(value: cst.BaseExpression) -> dict[str, Fields | None] | None:
    """The fields of each entry by its name, None for an entry that is not written out here."""
    entries = dict_items(value)
    if entries is None:
        return None
    return {name: dict_items(each) for name, each in entries.items()}


def changed_later(
    file: PythonFile, target: cst.BaseExpression, entries: dict[str, Fields | None]
) -> list[Edit] | None:
    """Apply later assignments in the same block to ``entries``, and return the edits that remove
    those statements. None if the entries are used in any other way, or are not in a plain
    variable."""
    if not isinstance(target, cst.Name):
        return None
    edits = []
    for each in references_to(file, target) or [target]:
        if each is target:
            continue
        keys, value, line = _assigned(file, each)
        if value is None or line is None or file.parent(line) is not _block(file, target):
            return None
        if len(keys) == 1:
            entries[keys[0]] = dict_items(value)
        else:
            fields = entries.get(keys[0])
            if fields is None:
                return None
            entries[keys[0]] = {**fields, keys[1]: value}
        edits.append(file.replace(file.lines_of(line)))
    return edits


def _assigned(
    file: PythonFile, name: cst.Name
) -> tuple[list[str], cst.BaseExpression | None, cst.SimpleStatementLine | None]:
    """Keys, value and line of ``name["entry"]["field"] = value``."""
    keys: list[str] = []
    node: cst.CSTNode | None = file.parent(name)
    while isinstance(node, cst.Subscript) and len(node.slice) == 1:
        index = node.slice[0].slice
        key = literal_text(index.value) if isinstance(index, cst.Index) else None
        keys.append(key or "")
        node = file.parent(node)
    assign = file.parent(node) if isinstance(node, cst.AssignTarget) else None
    line = file.parent(assign) if isinstance(assign, cst.Assign) else None
    if (
        not isinstance(assign, cst.Assign)
        or len(assign.targets) != 1
        or not isinstance(line, cst.SimpleStatementLine)
        or len(line.body) != 1
        or line.trailing_whitespace.comment is not None
        or not 1 <= len(keys) <= 2
        or "" in keys
    ):
        return keys, None, None
    return keys, assign.value, line


def _block(file: PythonFile, target: cst.Name) -> cst.CSTNode | None:
    return file.parent(file.statement(target))

"""Convert the entries of a literal beat schedule."""

from __future__ import annotations

import json
from dataclasses import dataclass, field

import libcst as cst

from taskmq_migrate.edits.arguments import dict_items, is_literal
from taskmq_migrate.model import NewImport
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

from .schedules import rule_of

__all__ = ["Schedules"]

Fields = dict[str, cst.BaseExpression]


FIELDS = frozenset({"task", "schedule", "args", "kwargs", "options", "relative"})


@dataclass
class Schedules:
    """The calls of ``cron`` and ``every`` that replace the entries of a beat schedule."""

    calls: list[str] = field(default_factory=list)
    imports: list[NewImport] = field(default_factory=list)
    released: list[cst.CSTNode] = field(default_factory=list)

    @classmethod
    def of(cls, file: PythonFile, value: cst.BaseExpression) -> Schedules:
        """Raises `Unclear`."""
        entries = dict_items(value)
        if entries is None:
            raise Unclear("write the beat schedule as one dict literal")
        made = cls()
        for name, fields in entries.items():
            made._add(file, name, dict_items(fields) or {})
        return made

    def lines(self, newline: str) -> str:
        """One call per line, to go between brackets."""
        return "".join(f"{newline}    {each}," for each in self.calls) + newline * bool(self.calls)

    def _add(self, file: PythonFile, name: str, fields: Fields) -> None:
        if not {"task", "schedule"} <= fields.keys() <= FIELDS:
            raise Unclear("write the entry as a dict with task, schedule, args, kwargs and options")
        if "relative" in fields and not is_literal(fields["relative"], "False"):
            raise Unclear("taskmq has no relative intervals; use a crontab")
        options = dict_items(fields["options"]) if "options" in fields else {}
        if options is None or not options.keys() <= {"queue", "expires"}:
            raise Unclear("only the options queue and expires can be converted")
        rule = rule_of(file, fields["schedule"])
        function, imports = file.import_as(f"taskmq.schedule.{rule.function}", fields["task"])
        arguments = [file.source(file.whole(fields["task"])), rule.arguments(file)]
        arguments += rule.options()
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

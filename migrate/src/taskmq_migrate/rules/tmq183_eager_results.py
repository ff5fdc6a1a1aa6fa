"""``isinstance(result, EagerResult)``: whether a job ran in the calling process."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.edits.arguments import Arguments
from taskmq_migrate.model import Example, Page, Site, Target
from taskmq_migrate.native.references import compat_at
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

__all__ = ["RULE"]


class EagerResults(PythonRule):
    id = "TMQ183"
    title = "a check for EagerResult asks whether the job ran eagerly"
    targets = frozenset({Target.NATIVE})
    words = ("EagerResult",)
    strict_words = True
    page = Page(
        why="An eager app returns an ordinary Result. compat.is_eager_result is true for it, and "
        "for the result of compat.celery_apply.",
        risk="The answer follows the app's mode at the time of the check, not of the call.",
        examples=(
            Example(
                "test_tasks.py",
                before="from celery.result import EagerResult\n\n"
                "assert isinstance(result, EagerResult)\n",
                after="from taskmq import compat\n\nassert compat.is_eager_result(result)\n",
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for call in file.nodes(cst.Call):
            given = Arguments.of(call).named("value", "kind") or {}
            kind = given.get("kind")
            if kind is None or not file.is_(call.func, "builtins.isinstance"):
                continue
            if file.is_(kind, "celery.result.EagerResult"):
                compat, imports = compat_at(file, call)
                start, value = f"{compat}.is_eager_result(", file.whole(given["value"])
                edit = file.replace(file.span(call), start, value, ")")
                yield file.convert_at(call, "eager mode", edit, imports=imports, released=(kind,))


RULE = EagerResults()

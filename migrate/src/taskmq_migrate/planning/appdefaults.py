"""Move ``convert=False`` from the tasks to the app, in the last step.

Each task needs its own until then, because a Celery app has no such default.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace

import libcst as cst

from taskmq_migrate.edits.arguments import Arguments, is_literal
from taskmq_migrate.edits.longlines import with_wrapped_lines
from taskmq_migrate.engine import Outcome
from taskmq_migrate.index.facts import Facts
from taskmq_migrate.model import Edit, Kind, Span
from taskmq_migrate.native.bodies import is_task_function
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.text.editing import EditTree
from taskmq_migrate.text.textcoding import decode

__all__ = ["with_app_default"]

OPTION = "convert=False"
APPS = ("ConvertedApp", "ConvertedDjangoApp")


def with_app_default(
    done: Sequence[tuple[bytes, Outcome]], facts: Facts
) -> list[tuple[bytes, Outcome]]:
    """The files of a last step. They stay as they are unless the option is on several tasks, and
    the project creates a single converted app."""
    texts = {
        each.path: each.after or raw
        for raw, each in done
        if each.path.endswith(".py") and not each.error
    }
    if sum(raw.count(OPTION.encode()) for raw in texts.values()) < 2:
        return list(done)
    files = [
        PythonFile(path, decode(raw, Kind.PYTHON)[0], facts)
        for path, raw in texts.items()
        if OPTION.encode() in raw or b"Converted" in raw
    ]
    edits = {file: list(_removals(file)) for file in files}
    apps = [(f, c) for f in files for c in f.nodes(cst.Call) if dotted(c.func).endswith(APPS)]
    if len(apps) != 1 or sum(map(len, edits.values())) < 2:
        return list(done)
    home, app = apps[0]
    edits[home].append(_addition(home, app))
    after = {}
    for file in filter(edits.get, files):
        tree = EditTree(file.text)
        tree.add(tuple(edits[file]))
        wrapped = with_wrapped_lines(PythonFile(file.path, tree.render(), facts), file.text)
        after[file.path] = decode(texts[file.path], Kind.PYTHON)[1].encode(wrapped.text)
    return [
        (raw, replace(each, after=None if text == raw else text))
        for raw, each in done
        for text in [after.get(each.path, each.after)]
    ]


def _addition(file: PythonFile, app: cst.Call) -> Edit:
    if not app.args:
        return file.insert(file.span(app).end - 1, OPTION)
    start = file.span(app.args[-1]).start
    before = file.text[file.line_start(start) : start]
    gap = " " if before.strip() else file.newline + before
    return file.insert(file.whole(app.args[-1].value).end, f",{gap}{OPTION}")


def _removals(file: PythonFile) -> Iterator[Edit]:
    for function in file.nodes(cst.FunctionDef):
        call = function.decorators[0].decorator if is_task_function(file, function) else None
        if not isinstance(call, cst.Call) or not is_literal(
            Arguments.of(call).keywords.get("convert"), "False"
        ):
            continue
        *others, last = call.args
        if dotted(last.keyword) != "convert" or not dotted(call.func).endswith("task"):
            continue
        start, end = file.span(last).start, file.span(last.value).end
        if not others:
            span = Span(file.span(call.func).end, file.span(call).end)
        elif file.text[file.line_start(start) : start].strip():
            span = Span(file.whole(others[-1].value).end, end)
        elif (closing := file.line_start(file.span(call).end - 1)) > start:
            span = Span(file.line_start(start), closing)
        else:
            continue
        if "#" not in file.source(span):
            yield file.replace(span)

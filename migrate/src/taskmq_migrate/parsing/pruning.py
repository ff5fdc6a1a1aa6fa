"""Find the test functions that no rule can match, so that LibCST need not parse them.

Tests are most of the text in a large project, and LibCST is ten times slower than `ast`. No other
code refers to a test function, so leaving one out changes nothing that the rules can see.
"""

from __future__ import annotations

import ast
import re
import warnings
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from itertools import accumulate

from taskmq_migrate.model import Span

__all__ = ["unrelated_tests"]

ANYWHERE = ("celery", "kombu", "billiard", "taskmq", "flower", "redbeat", "broker", "asyncresult")
SETTING = re.compile(r"_(?:TASK|WORKER|RESULT|BEAT|SETTINGS)_[A-Z]")
KEYWORDS = frozenset({"import", "global", "beat_schedule", "task_cls"})
METHOD = re.compile(r"\.\s*(?:delay|apply_async|si?\b|config_from_|Task\b)|(?:@\w*|\.)task\b")
DOTTED_STRING = re.compile(r"""(["'])\w+\.[\w.]+\1""")
PATCH_TARGET = re.compile(r"""[."'](?:chain|chord|crontab|get_task_logger|group|signature)["'.]""")
START = re.compile(r"\s*(?:@|def |async )")
WORD = re.compile(r"\w+")


def unrelated_tests(text: str, is_watched: Callable[[str], bool]) -> list[Span]:
    """The lines of each such test. ``is_watched`` says which of the file's names matter."""
    if "def test" not in text or "import *" in text:
        return []
    tests, statements, names = _outline(text)
    watched = frozenset(filter(is_watched, names))
    for each in statements:  # `TASKS = [send]` gives the task another name.
        if _is_related(code := text[each.start : each.end], watched):
            watched |= {*WORD.findall(code.rpartition("=")[0])}
    return [each for each in tests if not _is_related(text[each.start : each.end], watched)]


def _is_related(code: str, watched: frozenset[str]) -> bool:
    lower = code.lower()
    if any(word in lower for word in ANYWHERE) or SETTING.search(code) or PATCH_TARGET.search(code):
        return True
    code = DOTTED_STRING.sub("", code)  # Patch targets are found without a syntax tree.
    return bool(METHOD.search(code)) or not (KEYWORDS | watched).isdisjoint(WORD.findall(code))


@lru_cache(maxsize=2048)
def _outline(text: str) -> tuple[list[Span], list[Span], set[str]]:
    """The test functions, the module's other statements apart from imports and definitions, and
    the names that those two bind."""
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            module = ast.parse(text)
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        return [], [], set()  # LibCST knows newer syntax, and reports real errors.
    starts = [0, *accumulate(map(len, re.split(r"(?<=\n)|(?<=\r)(?!\n)", text)))]

    def span(first: int, node: ast.stmt) -> Span:
        return Span(starts[first - 1], starts[node.end_lineno or first])

    tests = [
        span(min(each.lineno for each in (test, *test.decorator_list)), test)
        for test in _tests(module.body)
    ]
    others: list[Span] = []
    names: set[str] = set()
    for node in module.body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            names |= set() if node.name.startswith("test_") else {node.name}
            continue
        if not isinstance(node, ast.Import | ast.ImportFrom):
            others.append(span(node.lineno, node))
        for each in ast.walk(node):
            if isinstance(each, ast.alias):
                names.add(each.asname or each.name.partition(".")[0])
            elif isinstance(each, ast.Name) and isinstance(each.ctx, ast.Store):
                names.add(each.id)
    # A decorator that begins with "@(" and a newline has the line number of its expression.
    whole = [each for each in tests if START.match(text, each.start)]
    return whole, others, names


def _tests(body: Sequence[ast.stmt]) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    for node in body:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            if node.name.startswith("test_"):
                yield node
        elif isinstance(node, ast.ClassDef) and "Test" in node.name:
            yield from _tests(node.body[1:])  # A class needs one statement.

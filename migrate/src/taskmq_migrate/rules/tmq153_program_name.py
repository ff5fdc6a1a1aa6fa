"""``"celery" in sys.argv[0]``: code that recognizes a worker by the name of its program."""

from __future__ import annotations

import re
from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.model import Example, Page, Site
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.rule import PythonRule

PROGRAM = re.compile(r"(?<![\w.-])celery(?![\w-]|\.(?!exe))")
COMMAND_LINE = re.compile(
    r"""argv\b(?!\[[1-9])|\bcmdline\b|getproctitle\(|(?:environ(?:\.get)?|getenv)[\[(]["']_["']"""
)
"""The sources of a program's name. ``argv[1]`` is an argument, such as a management command."""
TESTS = ("endswith", "fullmatch", "match", "search", "startswith")
SEARCHES = ("count", "find", "index", "rfind")
BY_HAND = "a worker's program will be named taskmq: accept both names here"
CHILD = "taskmq's child processes have other names: set a flag in worker_process_init instead"


class ProgramName(PythonRule):
    id = "TMQ153"
    title = "tests for a program named celery accept taskmq too"
    words = ("argv", "cmdline", "getproctitle", "PoolWorker", '"_"', "'_'")
    strict_words = True
    page = Page(
        why="Settings often tell a worker from a web process by sys.argv. After the last step, "
        "either command may start a worker.",
        risk="A test that cannot be repeated for the other name is marked, and so is a test for "
        "the name of a child process.",
        examples=(
            Example(
                "settings.py",
                before='import sys\n\nIN_WORKER = "celery" in sys.argv[0]\n',
                after="import sys\n\n"
                'IN_WORKER = "celery" in sys.argv[0] or "taskmq" in sys.argv[0]\n',
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        for text in file.nodes(cst.SimpleString):
            is_child = "PoolWorker" in text.raw_value
            is_program = PROGRAM.search(text.raw_value) and COMMAND_LINE.search(file.text)
            test = _test_of(file, text) if is_child or is_program else None
            if test is None or "taskmq" in file.code(_condition(file, test)):
                continue
            if is_child:
                yield file.mark_at(test, CHILD)
            elif COMMAND_LINE.search(file.code(file.enclosing(test, cst.GeneratorExp) or test)):
                yield _site(file, test, text)
            elif any(COMMAND_LINE.search(each) for each in _origins(file, test)):
                yield file.mark_at(test, BY_HAND)


def _origins(file: PythonFile, test: cst.CSTNode) -> Iterator[str]:
    """The statements that bind the variables of a test."""
    for name in (each for each in file.nodes(cst.Name) if test in file.ancestors(each)):
        bound = file.resolver.assignments(name)
        yield from (file.code(file.statement(each.node)) for each in bound if each.node)


def _test_of(file: PythonFile, text: cst.SimpleString) -> cst.CSTNode | None:
    parent = file.parent(text)
    while isinstance(
        parent, cst.Element | cst.List | cst.Tuple | cst.Set | cst.ComparisonTarget | cst.Arg
    ):
        parent = file.parent(parent)
    if isinstance(parent, cst.Call):
        return parent if _method(parent) in (*TESTS, *SEARCHES) else None
    return parent if isinstance(parent, cst.Comparison | cst.CompFor) else None


def _method(call: cst.Call) -> str:
    return call.func.attr.value if isinstance(call.func, cst.Attribute) else ""


def _condition(file: PythonFile, test: cst.CSTNode) -> cst.CSTNode:
    """A test with the operators and the comprehension around it."""
    while isinstance(parent := file.parent(test), cst.BaseExpression):
        test = parent
    return test


def _site(file: PythonFile, test: cst.CSTNode, text: cst.SimpleString) -> Site:
    if (operator := _joining(test)) is None:
        return file.mark_at(test, BY_HAND)
    code, parent = file.code(test), file.parent(test)
    both = f"{code} {operator} {code.replace(text.value, PROGRAM.sub('taskmq', text.value))}"
    is_operand = isinstance(parent, cst.BaseExpression | cst.ComparisonTarget)
    edit = file.swap(test, f"({both})" if is_operand else both)
    return file.convert_at(test, "the program may be named taskmq", edit)


def _joining(test: cst.CSTNode) -> str | None:
    """The operator between the test and its copy for the other name."""
    if isinstance(test, cst.Call):
        return "or" if _method(test) in TESTS else None
    if not isinstance(test, cst.Comparison) or len(test.comparisons) > 1:
        return None
    operator = test.comparisons[0].operator
    if isinstance(operator, cst.In | cst.Equal):
        return "or"
    return "and" if isinstance(operator, cst.NotIn | cst.NotEqual) else None


RULE = ProgramName()

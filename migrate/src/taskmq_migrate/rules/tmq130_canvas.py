"""Signatures, ``chain``, ``group`` and ``chord`` become those of ``taskmq.workflow``."""

from __future__ import annotations

from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.edits.arguments import (
    Arguments,
    comma_separated,
    is_literal,
    spread,
    spread_keywords,
)
from taskmq_migrate.model import Example, Page, Site, Span
from taskmq_migrate.native.bodies import is_of_library, task_named, uses_of_self
from taskmq_migrate.native.canvas import (
    KINDS,
    Canvas,
    canvases_in,
    is_canvas,
    is_of_task,
    is_pipe,
    is_signature,
    kind_of,
    takes_options,
)
from taskmq_migrate.native.canvas_edits import CanvasEditor
from taskmq_migrate.native.flows import call_with, method_call, uses_of
from taskmq_migrate.native.options import refused_option
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.rule import PythonRule

MAP = "write group(task.s(value) for value in values), which runs one job for each value"
DIRECTLY = "write task.s(...), and call chain, group or chord directly"
OF_LIBRARY = "a library's task cannot be a step of a workflow; call it from a task of your own"
ESCAPES = (
    "a converted app's signatures have no | and no links, and cannot be sent as values: "
    "build it and call its delay() or apply_async() in one function"
)
UNKNOWN_PIPE = "if these are signatures, write chain(...): those of a converted app have no |"
LINKED = "a converted app has no links: write chain(...), or use the task's on_failure"
GLOBAL = "this canvas is sent in another file: build it in the function that sends it"
MOCKED = "a test mocks a part of this canvas, which a workflow would bypass; check its effects"
MAKERS = ("s", "si", "signature", "subtask")
BY_NAME = tuple(
    f"celery.{module}{name}"
    for module in ("", "canvas.")
    for name in ("Signature", "signature", "subtask")
)
MEMBERS = frozenset(
    {"apply", "apply_async", "args", "delay", "immutable", "kwargs", "name", "options", "task"}
)
"""What the signature of a converted task has, beside ``set`` and ``clone``."""
TASKS = (
    "from celery import shared_task\n\n\n@shared_task\ndef fetch(url): ...\n\n\n"
    "@shared_task\ndef store(pages, where): ...\n\n\n@shared_task\ndef tell(): ...\n"
)


class Canvases(PythonRule):
    id = "TMQ130"
    title = "chains, groups and chords become workflows"
    words = ("elery", "taskmq", *(f".{each}(" for each in MAKERS[:2]), ".subtask(")
    page = Page(
        why="taskmq.workflow has chain, group and chord, also for lists that are built at run "
        "time. task.partial() takes the previous result, as s() does; task.call() is si(). The "
        "rule follows signatures through the variables and lists of one file.",
        risk="In a chain, Celery skips an empty group and unwraps a group of one: where that can "
        "happen, the rule writes compat.celery_chain. Options for a whole canvas go through "
        "compat.celery_options. A signature, canvas or handle that leaves its function is "
        "marked, and so is the handle of a chord, which fails with another error.",
        examples=(
            Example(
                "views.py",
                before="import celery\nfrom shop.tasks import fetch, store, tell\n\n\n"
                "def crawl(urls):\n"
                '    (fetch.s(urls[0]) | store.s("here") | tell.si()).delay()\n'
                "    pages = []\n    for url in urls:\n        pages.append(fetch.si(url))\n"
                '    celery.chord(pages)(store.s(where="there"))\n',
                after="from taskmq.workflow import chain, chord\n"
                "from shop.tasks import fetch, store, tell\n\n\n"
                "def crawl(urls):\n"
                '    chain(fetch.partial(urls[0]), store.partial("here"), tell.call()).submit()\n'
                "    pages = []\n    for url in urls:\n        pages.append(fetch.call(url))\n"
                '    chord(pages, store.partial(where="there")).submit()\n',
                others={"shop/tasks.py": TASKS},
            ),
        ),
    )

    def sites(self, file: PythonFile) -> Iterator[Site]:
        canvases = canvases_in(file)
        for method in file.nodes(cst.Attribute):
            name, call = method.attr.value, file.parent(method)
            is_long_form = name in ("signature", "subtask") and file.is_task(method.value)
            is_long_form &= any(is_canvas(file, n) or is_pipe(n) for n in _takers(file, call))
            if is_long_form and (short := _short_form(file, method)) is not None:
                canvases = []  # They are converted in the next round.
                yield short
            elif name in MAKERS and isinstance(call, cst.Call) and call.func is method:
                is_step = any(is_canvas(file, each) for each in file.ancestors(call))
                if is_step and is_of_library(file, method.value):
                    canvases = []
                    yield file.mark_at(call, OF_LIBRARY)
                elif not is_step and _is_unknown_signature(file, method):
                    yield from _single(file, call)
            elif name in MAKERS[:2] and file.is_task(method.value):  # as in `map(task.s, values)`
                if not any(_is_composed(file, each) for each in file.ancestors(method)):
                    yield file.mark_at(method, ESCAPES)
            elif name in ("chunks", "map", "starmap") and file.is_task(method.value):
                yield file.mark_at(method, f"{name}: {MAP}")
        for node in file.references():
            is_by_name = file.is_(node, *BY_NAME) or (
                isinstance(node, cst.Attribute)
                and node.attr.value == "signature"
                and file.is_app(node.value)
            )
            if is_by_name and is_of_task(file, call := file.parent(node)):
                canvases = []
                yield _of_task(file, cst.ensure_type(call, cst.Call))
                continue
            names = sorted(each for each in file.names(node) if _is_of_canvas(each))
            if not names or file.enclosing(node, cst.Annotation) is not None:  # TMQ119
                continue
            if not (names[0] in KINDS and isinstance(file.parent(node), cst.Call)):
                yield file.mark_at(node, f"{names[0]}: {DIRECTLY}")
        for canvas in canvases:
            yield from _sites_of(file, canvas)


def _sites_of(file: PythonFile, canvas: Canvas) -> Iterator[Site]:
    """Convert a canvas or mark it. The signature of a single task stays as it is."""
    unknown = [link.use.node for link in canvas.links if link.consumer is None]
    where = min(unknown or canvas.parts, key=file.span)
    parts = [each for each in canvas.parts if kind_of(file, each) != "set"]
    methods = [each.func for each in canvas.calls() if isinstance(each.func, cst.Attribute)]
    is_single = all(is_signature(file, each) for each in parts)
    if is_single and all(each.attr.value != "replace" for each in methods):
        yield from (site for each in parts for site in _single(file, each))
        return
    tasks = [task for each in methods if (task := task_named(file, each.value))]
    is_mocked = any(file.facts.is_mocked(each, "apply_async") for each in tasks)
    try:
        if any(_is_shared(file, each) for each in canvas.parts):
            raise Unclear(GLOBAL)
        if is_mocked or "mocked signatures" in file.facts.features:
            raise Unclear(MOCKED)
        yield CanvasEditor(file, canvas).site(where)
    except Unclear as problem:
        yield file.mark_at(where, str(problem))


def _is_unknown_signature(file: PythonFile, method: cst.Attribute) -> bool:
    """Whether a call may make a signature that `canvases_in` does not follow."""
    name, owner = method.attr.value, method.value
    if file.is_task(owner):
        return name not in ("s", "si")
    is_own = any(each is method for _, each in uses_of_self(file))
    return is_own or (name != "signature" and not is_of_library(file, owner))


def _single(file: PythonFile, signature: cst.BaseExpression) -> Iterator[Site]:
    """Mark each use of a task's signature that may need more than a converted app gives."""
    if _is_shared(file, signature):
        yield file.mark_at(signature, GLOBAL)
    for node, depth in uses_of(file, signature):
        use, taker = file.parent(node), call_with(file, node)
        name, call = method_call(file, node) or (key_of(use), None)
        if call is not None and (advice := refused_option(call)):
            yield file.mark_at(call, advice)
        elif call is not None and name in ("clone", "set"):
            yield from _single(file, call)
        elif is_pipe(use):
            yield file.mark_at(node, UNKNOWN_PIPE)
        elif name in ("link", "link_error", "on_error"):
            yield file.mark_at(node, LINKED)
        elif not (
            _is_composed(file, taker)
            or any(takes_options(file, each) for each in file.ancestors(node))
            or (not depth and (isinstance(use, cst.Call) or name in MEMBERS))
        ):
            yield file.mark_at(node, ESCAPES)


def _is_composed(file: PythonFile, node: cst.CSTNode | None) -> bool:
    """Whether an expression is a canvas, or the workflow that an earlier round made of it."""
    names = file.names(node.func) if isinstance(node, cst.Call) else ()
    return is_canvas(file, node) or any(each.startswith("taskmq.") for each in names)


def _takers(file: PythonFile, signature: cst.CSTNode | None) -> Iterator[cst.CSTNode]:
    for use in uses_of(file, signature) if isinstance(signature, cst.Call) else ():
        yield from file.ancestors(use.node)


def _is_shared(file: PythonFile, node: cst.BaseExpression) -> bool:
    """Whether a value is kept in a global variable, and not just by a script that uses it."""
    if not isinstance(file.parent(node), cst.Assign | cst.AnnAssign) or file.is_deferred(node):
        return False
    uses = uses_of(file, node)
    return not uses or any(file.is_deferred(each.node) for each in uses)


def _of_task(file: PythonFile, call: cst.Call) -> Site:
    """``signature(task, ...)`` as ``task.signature(...)``."""
    end = file.span(call.args[1]).start if call.args[1:] else file.span(call).end - 1
    span = Span(file.span(call).start, end)
    edit = file.replace(span, file.whole(call.args[0].value), ".signature(")
    return file.convert_at(call, "a signature", edit, released=(call.func,))


def _short_form(file: PythonFile, method: cst.Attribute) -> Site | None:
    """``task.signature((1,), countdown=5)`` as ``task.s(1).set(countdown=5)``."""
    call = file.parent(method)
    given = Arguments.of(call).named("args", "kwargs") if isinstance(call, cst.Call) else None
    if call is None or given is None:
        return None
    args, kwargs, immutable = (given.pop(each, None) for each in ("args", "kwargs", "immutable"))
    is_written = isinstance(args, cst.Tuple | cst.List | None)
    is_written &= isinstance(kwargs, cst.Dict | None)
    if not is_written or not (immutable is None or is_literal(immutable, "True", "False")):
        return None
    arguments = comma_separated([*spread(file, args), *spread_keywords(file, kwargs)[0]])
    options = comma_separated([(f"{name}=", file.whole(value)) for name, value in given.items()])
    start = ".si(" if is_literal(immutable, "True") else ".s("
    end = (").set(", *options, ")") if options else (")",)
    edit = file.replace(file.span(call), file.whole(method.value), start, *arguments, *end)
    return file.convert_at(call, "a signature", edit)


def _is_of_canvas(name: str) -> bool:
    return name in KINDS or name.startswith("celery.canvas.")


RULE = Canvases()

"""The edits that turn one canvas into calls of ``taskmq.workflow``."""

from __future__ import annotations

import libcst as cst

from taskmq_migrate.analysis.settingfacts import key_of
from taskmq_migrate.edits.arguments import Arguments, Parts, comma_separated
from taskmq_migrate.edits.markers import is_ignored
from taskmq_migrate.model import Edit, NewImport, Site, Span
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear

from .bodies import uses_of_self
from .canvas import Canvas, Link, kind_of
from .flows import needs_only_id, uses_of
from .options import options_of
from .replacements import compat_at

__all__ = ["CanvasEditor"]

ESCAPES = (
    "a signature or canvas is used in a way that cannot be followed: "
    "build it and call its delay() or apply_async() in one function"
)
ADDED = "arguments or options are added to a whole canvas: give them to its tasks"
NESTED_GROUP = (
    "Celery shapes the result of this nested group differently: "
    "write chain(...) with a task that returns its argument between two groups, "
    "and after a member's last group"
)
CHORD_HANDLE = (
    "a native chord fails at once, with its member's error and not ChordError; drop the handle, "
    "and let the last task store the outcome"
)
HANDLE = (
    "a workflow's handle has no related results, and revoking it stops every step; "
    "call only its get() or ready(), in this function"
)
OF_HANDLES = frozenset(
    {"completed_count", "failed", "get", "id", "join", "ready", "result", "state", "status"}
    | {"successful", "wait", "waiting"}
)
SEQUENTIAL = ("chain", "chord", "pipe")


class CanvasEditor:
    """Collects the edits of one canvas. Raises `Unclear` if its behaviour could change."""

    def __init__(self, file: PythonFile, canvas: Canvas) -> None:
        self._file = file
        self._canvas = canvas
        self._kinds = {part: kind_of(file, part) for part in canvas.parts}
        self._edits: list[Edit] = []
        self._imports: list[NewImport] = []
        self._released: list[cst.CSTNode] = []

    def site(self, where: cst.CSTNode) -> Site:
        if any(link.consumer is None for link in self._canvas.links):
            raise Unclear(ESCAPES)
        for part, kind in self._kinds.items():
            if not isinstance(part, cst.Call):
                self._pipe(part)
            elif kind == "signature":
                self._signature(part)
            elif kind == "set":
                self._set(part)
            else:
                self._composition(part, kind)
        for call in self._canvas.submissions():
            self._submission(call)
            is_replacement = key_of(call.func) == "replace"
            lines = (self._file.position(self._file.span(n).start)[0] for n in (call, where))
            if not is_replacement and not any(is_ignored(self._file, n, "TMQ130") for n in lines):
                self._check_handle(call)
            if not is_replacement and not needs_only_id(self._file, call):
                view, span = self._compat("celery_result", call), self._file.span(call)
                self._edits.append(self._file.replace(span, view, "(", span, ")"))
        for consumer in dict.fromkeys(link.consumer for link in self._canvas.links):
            if isinstance(consumer, cst.Attribute):  # `on_commit(signature.delay)`
                self._edits.append(self._file.swap(consumer.attr, "submit"))
        return self._file.convert_at(
            where,
            "a workflow",
            *self._edits,
            imports=tuple(self._imports),
            released=tuple(self._released),
        )

    # -- parts -------------------------------------------------------------------------------

    def _signature(self, call: cst.Call) -> None:
        method = cst.ensure_type(call.func, cst.Attribute).attr
        has_steps = any(kind in SEQUENTIAL for kind in self._kinds.values())
        name = "partial" if method.value == "s" and has_steps else "call"
        self._edits.append(self._file.swap(method, name))

    def _set(self, call: cst.Call) -> None:
        receiver = cst.ensure_type(call.func, cst.Attribute).value
        if not self._are_signatures(self._canvas.inputs(call)):
            raise Unclear(ADDED)
        if not isinstance(receiver, cst.Call):
            raise Unclear("set() changes a signature in place; call it on task.s(...) directly")
        self._replace_tail(call, receiver, *self._options_call(self._options(call)))

    def _composition(self, call: cst.Call, kind: str) -> None:
        file, inputs = self._file, self._canvas.inputs(call)
        allowed = (None, "header", "body") if kind == "chord" else (None,)
        for each in call.args:
            if each.star == "**" or (each.keyword and each.keyword.value) not in allowed:
                raise Unclear(ADDED)
        if kind == "chord":
            self._check_chord(call)
        if kind != "chain":
            self._check_no_trailing_group(inputs)
        has_small_group = kind == "chain" and any(map(self._may_be_small_group, inputs))
        name = self._compat("celery_chain", call) if has_small_group else self._native(kind, call)
        self._edits.append(file.swap(call.func, name))
        self._released.append(call.func)

    def _check_chord(self, call: cst.Call) -> None:
        given = Arguments.of(call).named("header", "body")
        outer = self._file.parent(call)
        is_called_with_body = isinstance(outer, cst.Call) and len(outer.args) == 1
        if given is None or "header" not in given or ("body" in given) == is_called_with_body:
            raise Unclear("a chord needs its header and its body in one place")
        body = [link for link in self._canvas.inputs(call) if link.use.node is given.get("body")]
        if any(map(self._may_be_small_group, body)):
            raise Unclear(NESTED_GROUP)

    def _check_no_trailing_group(self, members: list[Link]) -> None:
        for member in members:
            steps = self._canvas.inputs(member.part)
            if self._kinds[member.part] in SEQUENTIAL and steps:
                last = max(steps, key=lambda link: self._file.span(link.part).end)
                if self._kinds[last.part] == "group" and self._kinds[member.part] != "chord":
                    raise Unclear(NESTED_GROUP)

    def _pipe(self, node: cst.BaseExpression) -> None:
        file, parent = self._file, self._file.parent(node)
        if isinstance(parent, cst.BinaryOperation) and parent.left is node and not node.lpar:
            return  # the outermost operator converts all operands
        operands: list[cst.BaseExpression] = []
        inner = node
        while isinstance(inner, cst.BinaryOperation) and (inner is node or not inner.lpar):
            operands.insert(0, inner.right)
            inner = inner.left
        operands.insert(0, inner)
        first, *later = (
            [link for link in self._canvas.links if link.use.node is each] for each in operands
        )
        has_small_group = any(self._may_be_small_group(link) for each in later for link in each)
        if has_small_group and any(self._kinds[link.part] == "group" for link in first):
            raise Unclear(NESTED_GROUP)
        name = (
            self._compat("celery_chain", node) if has_small_group else self._native("chain", node)
        )
        steps = comma_separated([(file.whole(each),) for each in operands])
        whole = file.whole(node)
        gap = " " if file.text[whole.start - 1 : whole.start].isalnum() else ""  # `return(a | b)`
        self._edits.append(file.replace(whole, gap, name, "(", *steps, ")"))

    def _may_be_small_group(self, link: Link) -> bool:
        """In a chain, Celery skips an empty group and unwraps a group of one."""
        if self._kinds[link.part] != "group" or not isinstance(link.part, cst.Call):
            return False
        members: list[cst.CSTNode] = [each for each in link.part.args if not each.star]
        if len(link.part.args) == 1:
            only = link.part.args[0].value
            elements = only.elements if isinstance(only, cst.List | cst.Tuple) else ()
            members = [each for each in elements if isinstance(each, cst.Element)]
        return len(members) < 2

    # -- submitting --------------------------------------------------------------------------

    def _check_handle(self, call: cst.Call) -> None:
        file, kinds = self._file, self._kinds
        has_chord = "chord" in kinds.values() or any(
            kinds[each.part] == "group" and each.consumer and kinds.get(each.consumer) in SEQUENTIAL
            for each in self._canvas.links
        )
        is_dropped = isinstance(file.parent(call), cst.Lambda) and needs_only_id(file, call)
        if has_chord and any("task_id" in Arguments.of(n).keywords for n in self._canvas.calls()):
            raise Unclear(CHORD_HANDLE)
        stops_steps = "revoke" in file.facts.features and set(SEQUENTIAL) & set(kinds.values())
        uses = [] if is_dropped else uses_of(file, call)
        for node, depth in uses:  # The list grows while it is read.
            use = file.parent(node)
            name = use.attr.value if isinstance(use, cst.Attribute) and depth <= 0 else ""
            if has_chord and (name != "get" or "handled errors" in file.facts.features):
                raise Unclear(CHORD_HANDLE)
            if isinstance(use, cst.Attribute) and name == "results":
                uses += uses_of(file, use, 1)
            elif name not in OF_HANDLES or (name == "id" and stops_steps):
                raise Unclear(HANDLE)

    def _submission(self, call: cst.Call) -> None:
        file, inputs = self._file, self._canvas.inputs(call)
        if any(link.use.node is call.func for link in inputs):
            self._called(call, inputs)
            return
        method = cst.ensure_type(call.func, cst.Attribute)
        if method.attr.value == "replace":
            self._replacement(call, method)
            return
        if method.attr.value == "delay" and call.args:
            raise Unclear(ADDED)
        options = self._options(call)
        if not options or self._are_signatures(inputs):
            self._replace_tail(call, method.value, *self._options_call(options), ".submit()")
            return
        if "id" in options:
            raise Unclear(ADDED)
        arguments = comma_separated([(file.whole(method.value),), *_keywords(options)])
        name = self._compat("celery_options", call)
        self._edits.append(file.replace(file.span(call), name, "(", *arguments, ").submit()"))

    def _called(self, call: cst.Call, inputs: list[Link]) -> None:
        """``canvas()`` and ``chord(header)(body)``."""
        file, canvas = self._file, call.func
        if any(self._are_signatures([link]) for link in inputs if link.use.node is canvas):
            raise Unclear(ESCAPES)  # It runs its task here.
        if not call.args:
            self._replace_tail(call, canvas, ".submit()")
            return
        body = call.args[0]
        links = [link for link in inputs if link.use.node is body.value]
        if not isinstance(canvas, cst.Call) or self._kinds.get(canvas) != "chord":
            raise Unclear(ADDED)
        if len(call.args) > 1 or body.star:
            raise Unclear(ADDED)
        if any(map(self._may_be_small_group, links)):
            raise Unclear(NESTED_GROUP)
        header = canvas.args[0]
        is_bare = isinstance(header.value, cst.GeneratorExp) and not header.value.lpar
        kept = file.span(header.value) if is_bare else file.whole(header.value)
        parts: Parts = ("(", kept, ")") if is_bare else (kept,)
        tail = Span(file.span(canvas.func).end, file.span(call).end)
        body_text = file.whole(body.value)
        closing = ")" * len(canvas.rpar)
        self._edits.append(file.replace(tail, "(", *parts, ", ", body_text, f"){closing}.submit()"))

    def _replacement(self, call: cst.Call, method: cst.Attribute) -> None:
        file, statement = self._file, self._file.parent(call)
        tasks = [function for function, node in uses_of_self(file) if node is method]
        is_direct = tasks == [file.enclosing(call, cst.FunctionDef)] and len(call.args) == 1
        if not is_direct or not isinstance(statement, cst.Return | cst.Raise | cst.Expr):
            raise Unclear(ESCAPES)
        start = Span(file.span(statement).start, file.span(method).end)
        self._edits.append(
            file.replace(start, "return ", file.whole(method.value), ".request.replace")
        )

    # -- helpers -----------------------------------------------------------------------------

    def _are_signatures(self, links: list[Link]) -> bool:
        return all(self._kinds[link.part] in ("signature", "set") for link in links)

    def _options(self, call: cst.Call) -> dict[str, Parts]:
        given = Arguments.of(call)
        if given.positional or given.open or given.keywords.keys() & {"args", "kwargs"}:
            raise Unclear(ADDED)
        return options_of(self._file, given.keywords)

    def _options_call(self, options: dict[str, Parts]) -> Parts:
        return (".options(", *comma_separated(_keywords(options)), ")") if options else ()

    def _replace_tail(
        self, call: cst.Call, receiver: cst.BaseExpression, *parts: str | Span
    ) -> None:
        tail = Span(self._file.whole(receiver).end, self._file.span(call).end)
        self._edits.append(self._file.replace(tail, *parts))

    def _native(self, name: str, at: cst.CSTNode) -> str:
        text, imports = self._file.import_as(f"taskmq.workflow.{name}", at)
        self._imports += imports
        return text

    def _compat(self, name: str, at: cst.CSTNode) -> str:
        text, imports = compat_at(self._file, at)
        self._imports += imports
        return f"{text}.{name}"


def _keywords(options: dict[str, Parts]) -> list[Parts]:
    return [(f"{name}=", *value) for name, value in options.items()]

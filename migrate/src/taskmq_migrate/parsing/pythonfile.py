"""A Python file: its syntax tree, the positions of its nodes, and name resolution."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import cached_property, partial
from typing import Any, TypeVar

import libcst as cst

from taskmq_migrate.index.decoratorforms import DecoratorForm
from taskmq_migrate.index.facts import NATIVE_APPS, NATIVE_CURRENT_APP, Facts
from taskmq_migrate.model import Action, Edit, Kind, NewImport, Safety, Site, Span
from taskmq_migrate.text.kinds import is_test_file

from .document import Document
from .names import Names, dotted, root_name
from .pruning import unrelated_tests
from .scopes import Scope, Tree
from .syntax import Gaps, Syntax

__all__ = ["PythonFile"]

N = TypeVar("N", bound=cst.CSTNode)
KEPT_CHARACTERS = 4_000_000
"""A syntax tree takes about 130 times the memory of its text."""
FORM_FEEDS = re.compile(r"(?m)(?:^|(?<=\r))\f+")
Where = cst.CSTNode | Span
SUBMITS = frozenset({"apply_async", "delay", "submit"})


_KEPT: dict[str, Syntax] = {}


class PythonFile(Document):
    """A Python module. It is parsed at once, which raises `Unreadable`; everything else is lazy."""

    def __init__(self, path: str, text: str, facts: Facts) -> None:
        super().__init__(path, Kind.PYTHON, text, facts)
        is_watched = partial(facts.is_watched, path)
        skips = facts.skips_tests and is_test_file(path)
        self._skipped = unrelated_tests(text, is_watched) if skips else []
        # The parser drops form feeds at the start of a line, so it gets the text without them.
        feeds = [Span(*each.span()) for each in FORM_FEEDS.finditer(text)] if "\f" in text else []
        self._parse_without([*self._skipped, *feeds])
        # Rules see a lazy import as an ordinary one, whose span includes the keyword.
        keywords = [
            self._gaps.original(each.start, each.end) for each in self._syntax.lazy_keywords
        ]
        self._lazy_starts = {each.end: each.start for each in keywords}
        if keywords:
            self._parse_without([*self._skipped, *feeds, *keywords])
        self.module = self._syntax.module

    def _parse_without(self, gaps: list[Span]) -> None:
        self._gaps = Gaps(gaps)
        self._parsed = self._gaps.removed_from(self.text)
        self._syntax = _KEPT.get(self._parsed) or Syntax(self._parsed)

    def keep_syntax(self) -> None:
        """Let later passes over the same text reuse this parse, while the cache has room."""
        if sum(map(len, _KEPT)) + len(self._parsed) <= KEPT_CHARACTERS:
            _KEPT[self._parsed] = self._syntax

    # -- tree ---------------------------------------------------------------------------------

    @cached_property
    def _tree(self) -> Tree:
        return self._syntax.tree

    def nodes(self, kind: type[N]) -> list[N]:
        """All nodes of a type, in source order. Whitespace nodes are excluded."""
        return self._tree.by_type.get(kind, [])  # type: ignore[return-value]  # filed by their type

    @property
    def parents(self) -> dict[cst.CSTNode, cst.CSTNode]:
        return self._tree.parents

    def parent(self, node: cst.CSTNode) -> cst.CSTNode | None:
        return self.parents.get(node)

    def ancestors(self, node: cst.CSTNode) -> Iterator[cst.CSTNode]:
        """The nodes around a node, the nearest first."""
        current = self.parents.get(node)
        while current is not None:
            yield current
            current = self.parents.get(current)

    def enclosing(self, node: cst.CSTNode, kind: type[N]) -> N | None:
        """The nearest node of a type around a node."""
        for each in self.ancestors(node):
            if isinstance(each, kind):
                return each
        return None

    def is_deferred(self, node: cst.CSTNode) -> bool:
        """Whether a node is in a function's body, which importing the module does not run."""
        around = [node, *self.ancestors(node)]
        return any(isinstance(n, cst.FunctionDef | cst.Lambda) and n.body in around for n in around)

    # -- positions ----------------------------------------------------------------------------

    @cached_property
    def _places(self) -> Mapping[cst.CSTNode, Any]:
        return self._syntax.places

    def span(self, node: cst.CSTNode) -> Span:
        """Where a node is, without the whitespace around it (parentheses of its own excluded)."""
        place = self._places[node]
        span = self._gaps.original(place.start, place.start + place.length)
        if span.start in self._lazy_starts:
            return Span(self._lazy_starts[span.start], span.end)
        return span

    def lines_of(self, line: cst.SimpleStatementLine) -> Span:
        """The lines of a statement from the start of the first to the start of the next one."""
        span = self.span(line)
        end = next((each for each in self.line_starts if each >= span.end), len(self.text))
        return Span(self.line_start(span.start), end)

    def whole(self, node: cst.BaseExpression) -> Span:
        """Where an expression is, with the parentheses around it."""
        if not node.lpar:
            return self.span(node)
        return Span(self.span(node.lpar[0]).start, self.span(node.rpar[-1]).end)

    def code(self, node: cst.CSTNode) -> str:
        """The source of a node."""
        return self.source(self.span(node))

    def statement(self, node: cst.CSTNode) -> cst.CSTNode:
        """The statement in a block that a node belongs to, or is."""
        current = node
        for parent in self.ancestors(node):
            if isinstance(parent, cst.IndentedBlock | cst.Module):
                return current
            current = parent
        return current

    def statement_start(self, offset: int) -> int:
        found = self._statement_at(offset)
        return super().statement_start(offset) if found is None else self.line_start(found)

    def _statement_at(self, offset: int) -> int | None:
        """Where the innermost statement of a block begins that holds an offset."""
        best: int | None = None
        for start, end in self._statements:
            if start <= offset <= end and (best is None or start > best):
                best = start
        return best

    @cached_property
    def _statements(self) -> list[tuple[int, int]]:
        found = [(each.start, each.end - 1) for each in self._skipped]
        blocks: list[cst.IndentedBlock | cst.Module] = [self.module]
        blocks += self.nodes(cst.IndentedBlock)
        for block in blocks:
            for each in block.body:
                span = self.span(each)
                start = span.start
                if isinstance(each, cst.FunctionDef | cst.ClassDef) and each.decorators:
                    start = self.span(each.decorators[0]).start
                found.append((start, span.end))
        return found

    @cached_property
    def string_annotations(self) -> str:
        """The text of the quoted annotations, whose names also count as references."""
        strings = self.nodes(cst.SimpleString) if self.nodes(cst.Annotation) else []
        return " ".join(each.value for each in strings if self.enclosing(each, cst.Annotation))

    def comments(self) -> list[Span]:
        return self._comments

    @cached_property
    def _comments(self) -> list[Span]:
        found: list[Span] = []
        stack: list[cst.CSTNode] = [self.module]
        while stack:
            node = stack.pop()
            if isinstance(node, cst.Comment):
                found.append(self.span(node))
            stack.extend(node.children)
        return sorted(found)

    # -- names --------------------------------------------------------------------------------

    @cached_property
    def resolver(self) -> Names:
        return Names(self.path, self._tree.scopes, self.parents, self.stars, self.facts)

    @cached_property
    def stars(self) -> tuple[str, ...]:
        """Modules of which everything is imported at the top level."""
        names = Names(self.path, {}, self.parents, (), self.facts)
        return tuple(
            names.imported_module(each)
            for each in self.nodes(cst.ImportFrom)
            if isinstance(each.names, cst.ImportStar)
        )

    @property
    def global_scope(self) -> Scope:
        return self._tree.root

    def names(self, node: cst.CSTNode) -> frozenset[str]:
        """The full names that a name or attribute may stand for. Empty for other expressions."""
        return self.resolver.canonical(node)

    def is_(self, node: cst.CSTNode, *wanted: str) -> bool:
        """Whether a name or attribute stands for one of these full names.

        A conditional import counts if one of its branches does; a name that is bound elsewhere
        too, or shadowed, does not.
        """
        found = self.names(node)
        if not found or found.isdisjoint(wanted):
            return False
        root = root_name(node)
        return found <= set(wanted) or (root is not None and self.resolver.are_alternatives(root))

    def uncast(self, node: cst.BaseExpression) -> cst.BaseExpression:
        """The value of ``typing.cast(type, value)``; any other expression as it is."""
        if isinstance(node, cst.Call) and "typing.cast" in self.resolver.raw(node.func):
            return self.uncast(node.args[-1].value) if node.args else node
        return node

    def is_app(self, node: cst.CSTNode) -> bool:
        """Whether an expression is a Celery app, as far as can be seen."""
        if any(self.facts.is_app(each, self.path) for each in self.resolver.raw(node)):
            return True
        if NATIVE_CURRENT_APP in self.resolver.raw(node):
            # If this run has written the import, its uses still have to be checked.
            before = self.facts.modules.get(self.path)
            return before is not None and (
                "current_app" not in before.names
                or any(each.startswith("celery") for each in before.imports)
            )
        if isinstance(node, cst.Call):
            inner = self.uncast(node)
            return self.makes_app(node.func) if inner is node else self.is_app(inner)
        if isinstance(node, cst.Attribute) and self.facts.is_app_attribute(node.attr.value):
            return not any(self.facts.module(each, self.path) for each in self.resolver.raw(node))
        value, annotation = self.bound_to(node)
        if annotation is not None and self.makes_app(annotation):
            return True
        value = value and self.uncast(value)
        if isinstance(value, cst.Call):
            return self.makes_app(value.func)
        if isinstance(value, cst.Name | cst.Attribute):
            return not isinstance(self.bound_to(value)[0], cst.Name) and self.is_app(value)
        if not isinstance(node, cst.Name) or not self._app_bindings:
            return False
        return any(each.node in self._app_bindings for each in self.resolver.assignments(node))

    @cached_property
    def _app_bindings(self) -> frozenset[cst.CSTNode]:
        """`app_parameters`, and the targets that get a new app, whatever else they are given."""
        own = self.facts.modules.get(self.path)
        targets = [
            each.target
            for node in (self.nodes(cst.Assign) if own and own.has_app_class else ())
            if isinstance(node.value, cst.Call) and self.makes_app(node.value.func)
            for each in node.targets
        ]
        return frozenset({*self.app_parameters, *targets})

    @cached_property
    def app_parameters(self) -> frozenset[cst.Param]:
        """The parameters that a function configures as a Celery app, as ``init_app`` does."""
        found = set()
        has_words = any(each in self.text for each in ("elery", "taskmq", "add_periodic_task"))
        for node in self.nodes(cst.Attribute) if has_words else ():
            use = self.parent(node)
            is_update = isinstance(use, cst.Attribute) and use.attr.value == "update"
            name = node.attr.value
            is_configured = name in ("add_periodic_task", "config_from_object") or (
                name == "conf" and is_update
            )
            if is_configured and isinstance(node.value, cst.Name) and node.value.value != "self":
                bound = self.resolver.assignments(node.value)
                found |= {each.node for each in bound if isinstance(each.node, cst.Param)}
        return frozenset({*found, *self._signal_senders(), *self._app_instances()})

    def _app_instances(self) -> Iterator[cst.Param]:
        """The parameter ``self`` of each method of a subclass of ``Celery``."""
        for node in self.nodes(cst.ClassDef):
            if any(self.makes_app(each.value) for each in node.bases):
                methods = [each for each in node.body.body if isinstance(each, cst.FunctionDef)]
                first = [each for method in methods for each in method.params.params[:1]]
                yield from (each for each in first if each.name.value == "self")

    def _signal_senders(self) -> Iterator[cst.Param]:
        """The parameter ``sender`` of each receiver of an app's own signals."""
        for node in self.nodes(cst.Attribute) if ".on_after_" in self.text else ():
            if node.attr.value not in ("on_after_configure", "on_after_finalize"):
                continue
            decorator, call = self.enclosing(node, cst.Decorator), self.enclosing(node, cst.Call)
            named = dotted(call.args[0].value) if call is not None and call.args else ""
            for function in self.nodes(cst.FunctionDef):
                if decorator in function.decorators or function.name.value == named:
                    parameters = (*function.params.params, *function.params.kwonly_params)
                    yield from (each for each in parameters if each.name.value == "sender")

    def makes_app(self, node: cst.CSTNode) -> bool:
        """Whether calling an expression gives a Celery app."""
        names = self.resolver.raw(node)
        if not NATIVE_APPS.isdisjoint(names):
            # An app that this run has converted: its other uses still have to be checked.
            before = self.facts.modules.get(self.path)
            return before is not None and (before.has_app_class or before.configures_default_app)
        return any(self.facts.makes_app(each, self.path) for each in names)

    def is_task(self, node: cst.CSTNode) -> bool:
        """Whether an expression is a task: a name that stands for a decorated function."""
        return any(self.facts.is_task(each, self.path) for each in self.resolver.raw(node))

    def is_task_decorator(self, node: cst.CSTNode) -> bool:
        """Whether a decorator (its callable) makes a task."""
        if any(self.facts.is_task_decorator(each, self.path) for each in self.resolver.raw(node)):
            return True
        return (
            isinstance(node, cst.Attribute)
            and node.attr.value == "task"
            and self.is_app(node.value)
        )

    def is_wrapper(self, node: cst.CSTNode) -> bool:
        """Whether an expression is a project's own decorator that makes Celery tasks."""
        return any(self.facts.is_wrapper(each, self.path) for each in self.resolver.raw(node))

    def form(self, node: cst.CSTNode) -> DecoratorForm | None:
        """The form of the project's decorator that an expression names, if it has one."""
        names = self.resolver.raw(node)
        return self.facts.form(min(names), self.path) if len(names) == 1 else None

    def is_conf(self, node: cst.CSTNode) -> bool:
        """Whether an expression is ``conf`` of a Celery app."""
        return (
            isinstance(node, cst.Attribute)
            and node.attr.value == "conf"
            and self.is_app(node.value)
        )

    def is_submission(self, node: cst.CSTNode | None) -> bool:
        """Whether an expression is a call that submits a Celery or native task."""
        return (
            isinstance(node, cst.Call)
            and isinstance(node.func, cst.Attribute)
            and node.func.attr.value in SUBMITS
            and self.is_task(node.func.value)
        )

    def references(self) -> Iterator[cst.Name | cst.Attribute]:
        """The uses of names: whole, with their attributes, and outside of imports."""
        return iter(self._references)

    @cached_property
    def _references(self) -> list[cst.Name | cst.Attribute]:
        found: list[cst.Name | cst.Attribute] = [*self.nodes(cst.Name), *self.nodes(cst.Attribute)]
        holders, parents = (
            {cst.Attribute, cst.ImportAlias, cst.AsName, cst.ImportFrom},
            self.parents,
        )
        return [node for node in found if type(parents.get(node)) not in holders]

    def bound_to(
        self, node: cst.CSTNode
    ) -> tuple[cst.BaseExpression | None, cst.BaseExpression | None]:
        """Value and annotation of the one assignment or parameter that binds a plain name."""
        if not isinstance(node, cst.Name):
            return None, None
        found = self.resolver.assignments(node)
        if len(found) != 1:
            return None, None
        target = found[0].node
        holder = self.parents.get(target) if target is not None else None
        if isinstance(target, cst.Param):
            holder = target
        if isinstance(holder, cst.AssignTarget):
            holder = self.parents.get(holder)
        if isinstance(holder, cst.Assign):
            return (holder.value, None) if len(holder.targets) == 1 else (None, None)
        if isinstance(holder, cst.AnnAssign):
            return holder.value, holder.annotation.annotation
        if isinstance(holder, cst.Param):
            return None, holder.annotation.annotation if holder.annotation is not None else None
        return None, None

    # -- imports ------------------------------------------------------------------------------

    def import_as(self, full: str, at: cst.CSTNode) -> tuple[str, tuple[NewImport, ...]]:
        """How to write a full name at a place, and what has to be imported for that.

        A module-level import that is there is used. Where the short name means something else,
        the import gets an alias.
        """
        module, _, name = full.rpartition(".")
        scope = self.resolver.scope(at) or self.global_scope
        for text in self._imported(full, at):
            if self._means(scope, text.partition(".")[0]):
                # Asking for `import celery` keeps it, even if its other uses go in this round.
                return text, (NewImport(module),) if text == f"celery.{name}" else ()
        taken = name in scope
        if not taken:
            return name, (NewImport(module, name),)
        alias = f"{module.partition('.')[0]}_{name}"
        return alias, (NewImport(module, name, alias),)

    def _imported(self, full: str, at: cst.CSTNode) -> Iterator[str]:
        """How the module-level imports that have run by then let a full name be written."""
        is_deferred = self.is_deferred(at)
        for line in self.module.body:
            if not is_deferred and self.span(line).start > self.span(at).start:
                return
            for small in line.body if isinstance(line, cst.SimpleStatementLine) else ():
                if isinstance(small, cst.ImportFrom) and not isinstance(
                    small.names, cst.ImportStar
                ):
                    module = self.resolver.imported_module(small)
                    for alias in small.names:
                        bound = alias.asname.name if alias.asname is not None else alias.name
                        text = f"{module}.{dotted(alias.name)}"
                        if full == text:
                            yield dotted(bound)
                        elif full.startswith(f"{text}."):
                            yield dotted(bound) + full[len(text) :]
                elif isinstance(small, cst.Import):
                    for alias in small.names:
                        text = dotted(alias.name)
                        # `import taskmq` does not load its subpackages.
                        is_loaded = text != "taskmq" or full.count(".") == 1
                        if full.startswith(f"{text}.") and is_loaded:
                            bound = alias.asname.name if alias.asname is not None else alias.name
                            yield dotted(bound) + full[len(text) :]

    def _means(self, scope: Scope, name: str) -> bool:
        """Whether a name refers to a module-level binding that only imports make."""
        found = scope[name]
        return bool(found) and all(
            each.scope.kind == "global" and isinstance(each.node, cst.Import | cst.ImportFrom)
            for each in found
        )

    # -- sites --------------------------------------------------------------------------------

    def _where(self, where: Where) -> Span:
        return where if isinstance(where, Span) else self.span(where)

    def convert_at(
        self,
        where: Where,
        message: str,
        *edits: Edit,
        imports: tuple[NewImport, ...] = (),
        released: tuple[cst.CSTNode, ...] = (),
        safety: Safety | None = None,
    ) -> Site:
        """A site to convert. `released` are the names or attributes that the edits take away."""
        roots = [root for each in released if (root := root_name(each)) is not None]
        return Site(
            Action.CONVERT,
            self._where(where),
            message,
            edits,
            imports,
            tuple(self.span(each) for each in roots),
            safety,
        )

    def mark_at(self, where: Where, message: str) -> Site:
        """A site that is left as it is, with a marker above its statement."""
        return self.mark(self._where(where), message)

    def report_at(self, where: Where, message: str) -> Site:
        return self.report(self._where(where), message)

    def swap(self, node: cst.CSTNode, *parts: str | cst.CSTNode) -> Edit:
        """An edit: text and kept nodes in place of a node."""
        kept = tuple(each if isinstance(each, str) else self.span(each) for each in parts)
        return self.replace(self.span(node), *kept)

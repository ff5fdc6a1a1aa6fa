"""Imports that rules need or no longer need, as edits."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence

import libcst as cst

from taskmq_migrate.model import Edit, NewImport, Span
from taskmq_migrate.parsing.names import dotted
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.parsing.scopes import Assignment
from taskmq_migrate.parsing.syntax import LAZY

from .importorder import ImportBlock, has_one_name_per_line, name_order, statement_order

__all__ = ["DIRECTIVES", "change_imports", "is_unused", "without_aliases"]

DIRECTIVES = (
    "# fmt:",
    "# isort:",
    "# mypy:",
    "# noqa",
    "# nosec",
    "# pragma:",
    "# pylint:",
    "# pyright:",
    "# ruff:",
    "# type:",
)
"""Comments that are directives to a tool about their line."""
SIDE_EFFECTS = "  # noqa: F401 (imported for its side effects)"


def change_imports(
    file: PythonFile,
    wanted: Mapping[NewImport, int],
    released: Iterable[Span],
    accept: Callable[[tuple[Edit, ...]], bool],
) -> None:
    """Remove unused imports and add missing ones. ``wanted`` has the offset of each first use.

    ``accept`` applies a group of edits atomically, or refuses it if it conflicts with others.
    """
    missing = sorted(
        {each for each in wanted if not _is_there(file, each, wanted[each])},
        key=lambda each: (
            statement_order(file, each.module, each.name),
            name_order(each.name),
            each,
        ),
    )
    reused = {each.alias or each.name or each.module for each in wanted if each not in missing}
    gone = _unused(file, {each for each in released if file.source(each) not in reused})
    removed: list[cst.Import | cst.ImportFrom] = []
    for statement, aliases in gone:
        names = statement.names
        if isinstance(names, cst.ImportStar):
            continue
        apps = [each for each in aliases if _is_module_with_app(file, statement, each)]
        if len(aliases) < len(names):
            if unneeded := [each for each in aliases if each not in apps]:
                accept(_without(file, names, unneeded))
        elif apps:
            accept((_kept(file, statement),))
        elif (edit := _for_side_effects(file, statement, missing)) is not None:
            accept((edit,))
        else:
            removed.append(statement)
    changing = [statement for statement, _ in gone]
    if has_one_name_per_line(file):
        lines = [(each, each.statement()) for each in missing]
    else:
        lines = _statements(
            [each for each in missing if not _join(file, each, wanted[each], changing, accept)]
        )
    first_use = min((wanted[each] for each in missing), default=0)
    _replace_statements(file, removed, lines, first_use, accept)


def _replace_statements(
    file: PythonFile,
    removed: list[cst.Import | cst.ImportFrom],
    lines: list[tuple[NewImport, str]],
    first_use: int,
    accept: Callable[[tuple[Edit, ...]], bool],
) -> None:
    block = ImportBlock(file, removed)
    # An import below other code may have to stay there, such as after `monkey.patch_all()`.
    first = next((each for each in removed if _precedes(file, each, first_use)), None)
    replaces = first is not None and (first not in block.statements or not block.kept)
    if lines and first and replaces and accept((file.swap(first, block.text(lines)),)):
        removed.remove(first)
        accept(tuple(block.spare_blank_lines([])) if first in block.statements else ())
    elif block.kept:
        accept(tuple(block.insertions(lines)))
        accept(tuple(block.spare_blank_lines(lines)))
    elif lines:
        accept((_first_imports(file, block.text(lines) + file.newline),))
    for statement in removed:
        accept((_removed(file, statement),))


def _for_side_effects(
    file: PythonFile, statement: cst.Import | cst.ImportFrom, added: Sequence[NewImport]
) -> Edit | None:
    """Keep the last import of a project's module: running it may create or configure the app."""
    if isinstance(statement, cst.Import):
        modules = [each.evaluated_name for each in statement.names]
    else:
        modules = [file.resolver.imported_module(statement)]
    own = [found for each in modules if (found := file.facts.module(each, file.path))]
    is_imported_again = any(
        each is not statement
        and _is_top(file, each)
        and file.resolver.imported_module(each) in modules
        for each in file.nodes(cst.ImportFrom)
    )
    is_replaced = all(
        any(file.facts.module(new.module, file.path) is module for new in added) for module in own
    )
    if is_imported_again or is_replaced:
        return None
    span, note = file.span(statement), _note(file, statement)
    is_absolute = isinstance(statement, cst.ImportFrom) and not statement.relative
    if is_absolute and modules[0].partition(".")[0] not in file.global_scope:
        return file.replace(span, f"import {modules[0]}{note}")
    return _kept(file, statement)


def _kept(file: PythonFile, statement: cst.Import | cst.ImportFrom) -> Edit:
    """Mark an import that is left for its side effects. A lazy one would no longer have any."""
    span, note = file.span(statement), _note(file, statement)
    if keyword := LAZY.match(file.text, span.start):
        return file.replace(span, file.text[keyword.end() : span.end] + note)
    return file.insert(span.end, note)


def _note(file: PythonFile, statement: cst.Import | cst.ImportFrom) -> str:
    line = file.parent(statement)
    ends_line = isinstance(line, cst.SimpleStatementLine) and line.body[-1] is statement
    return SIDE_EFFECTS if ends_line else ""


def _is_module_with_app(
    file: PythonFile, statement: cst.Import | cst.ImportFrom, alias: cst.ImportAlias
) -> bool:
    """Whether ``from package import name`` runs a module of the project that has the app."""
    if not isinstance(statement, cst.ImportFrom):
        return False
    name = f"{file.resolver.imported_module(statement)}.{alias.evaluated_name}"
    module = file.facts.module(name, file.path)
    return module is not None and any(
        file.facts.is_app(f"{module.module}.{each}", module.path) for each in module.names
    )


def is_unused(file: PythonFile, statement: cst.ImportFrom, alias: cst.ImportAlias) -> bool:
    """Whether nothing in the file refers to an imported name, and ``__all__`` does not list it."""
    name = alias.evaluated_alias or alias.evaluated_name
    bindings = (file.resolver.scope(statement) or file.global_scope)[name]
    is_referenced = any(_references(file, each) for each in bindings)
    return bool(bindings) and not is_referenced and name not in _exported(file)


def without_aliases(
    file: PythonFile, statement: cst.Import | cst.ImportFrom, aliases: list[cst.ImportAlias]
) -> tuple[Edit, ...]:
    """The edits that remove names from an import, or the import if no name is left."""
    names = statement.names
    if isinstance(names, cst.ImportStar) or len(aliases) == len(names):
        return (_removed(file, statement),)
    return _without(file, names, aliases)


def _statements(missing: Iterable[NewImport]) -> list[tuple[NewImport, str]]:
    """Build import statements, merging those of the same module. Each comes with its first name."""
    lines: list[tuple[NewImport, str]] = []
    last = ""
    for each in missing:
        plain = bool(each.name) and not each.alias
        if plain and each.module == last:
            lines[-1] = (lines[-1][0], f"{lines[-1][1]}, {each.name}")
        else:
            lines.append((each, each.statement()))
        last = each.module if plain else ""
    return lines


def _is_there(file: PythonFile, wanted: NewImport, use: int) -> bool:
    statements = file.nodes(cst.ImportFrom) if wanted.name else file.nodes(cst.Import)
    return any(
        (alias.evaluated_name, alias.evaluated_alias or "")
        == (wanted.name or wanted.module, wanted.alias)
        for each in statements
        if not isinstance(each.names, cst.ImportStar) and _precedes(file, each, use)
        if isinstance(each, cst.Import) or file.resolver.imported_module(each) == wanted.module
        for alias in each.names
    )


def _precedes(file: PythonFile, statement: cst.CSTNode, use: int) -> bool:
    """Whether an import is at the top level, and above ``use`` or among the first imports."""
    return _is_top(file, statement) and (
        file.span(statement).start <= use or statement in ImportBlock(file, []).statements
    )


def _unused(
    file: PythonFile, released: set[Span]
) -> list[tuple[cst.Import | cst.ImportFrom, list[cst.ImportAlias]]]:
    """Imported names of which every reference is released, by statement."""
    scope = file.global_scope
    if not released:
        return []
    exported = _exported(file)
    found: dict[int, tuple[cst.Import | cst.ImportFrom, list[cst.ImportAlias]]] = {}
    for assignment in scope.assignments:
        node = assignment.node
        if not isinstance(node, cst.Import | cst.ImportFrom) or isinstance(
            node.names, cst.ImportStar
        ):
            continue
        if assignment.name in exported:
            continue
        spans = _references(file, assignment)
        if not spans or not spans <= released:
            continue
        for alias in node.names:
            bound = alias.asname.name if alias.asname is not None else alias.name
            is_celerys = assignment.name == "celery" and dotted(bound) == "celery.schedules"
            if dotted(bound) == assignment.name or is_celerys:
                found.setdefault(id(node), (node, []))[1].append(alias)
    return sorted(found.values(), key=lambda each: file.span(each[0]))


def _references(file: PythonFile, assignment: Assignment) -> set[Span]:
    spans = {file.span(each) for each in assignment.references}
    if re.search(rf"\b{re.escape(assignment.name)}\b", file.string_annotations):
        spans.add(Span(-1, -1))  # in a string annotation: never released
    return spans


def _exported(file: PythonFile) -> set[str]:
    """The names in ``__all__``."""
    found = set()
    for assign in file.nodes(cst.Assign):
        if any(dotted(each.target) == "__all__" for each in assign.targets) and isinstance(
            assign.value, cst.List | cst.Tuple
        ):
            for element in assign.value.elements:
                if isinstance(element.value, cst.SimpleString):
                    found.add(str(element.value.evaluated_value))
    return found


def _is_top(file: PythonFile, statement: cst.CSTNode) -> bool:
    line = file.parent(statement)
    return line is not None and file.parent(line) is file.module


def _without(
    file: PythonFile, names: Sequence[cst.ImportAlias], gone: list[cst.ImportAlias]
) -> tuple[Edit, ...]:
    """Remove names from an import, each with its following or preceding comma and space."""
    edits = []
    kept = [each for each in names if each not in gone]
    last = kept[-1]
    for number, alias in enumerate(names):
        if alias not in gone:
            continue
        if number > list(names).index(last):
            continue
        edits.append(Edit(file.span(alias).start, file.span(names[number + 1]).start, ()))
    if last is not names[-1]:
        edits.append(Edit(_end(file, last), _end(file, names[-1]), ()))
    return tuple(edits)


def _end(file: PythonFile, alias: cst.ImportAlias) -> int:
    """Where an alias ends, its comma excluded."""
    node = alias.asname.name if alias.asname is not None else alias.name
    return file.span(node).end


def _removed(file: PythonFile, statement: cst.Import | cst.ImportFrom) -> Edit:
    """Takes a whole import out, with its line if nothing else is on it."""
    line = file.parent(statement)
    block = file.parent(line) if line is not None else None
    span = file.span(statement)
    if not isinstance(line, cst.SimpleStatementLine) or len(line.body) > 1:
        return file.replace(span, "pass")
    if isinstance(block, cst.IndentedBlock) and len(block.body) == 1:
        return file.replace(span, "pass")
    comment = line.trailing_whitespace.comment
    if comment is not None and not comment.value.startswith(DIRECTIVES):
        return file.replace(Span(span.start, file.span(comment).start))
    start = file.line_start(span.start)
    following = [each for each in file.line_starts if each > span.end]
    return Edit(start, following[0] if following else len(file.text), ())


def _join(
    file: PythonFile,
    wanted: NewImport,
    use: int,
    changing: Sequence[cst.CSTNode],
    accept: Callable[[tuple[Edit, ...]], bool],
) -> bool:
    """Add a name to a from-import of the same module, if there is one."""
    for small in file.nodes(cst.ImportFrom) if wanted.name else ():
        if (
            isinstance(small.names, cst.ImportStar)
            or small in changing
            or file.resolver.imported_module(small) != wanted.module
            or not _precedes(file, small, use)
        ):
            continue
        last = small.names[-1]
        start = file.span(last).start
        before = file.text[file.line_start(start) : start]
        name = f"{wanted.name} as {wanted.alias}" if wanted.alias else wanted.name
        gap = file.newline + before if small.lpar is not None and not before.strip() else " "
        for each in small.names:
            if name_order(each.evaluated_name) > name_order(wanted.name):
                return accept((file.insert(file.span(each).start, f"{name},{gap}"),))
        return accept((file.insert(_end(file, last), f",{gap}{name}"),))
    return False


def _first_imports(file: PythonFile, text: str) -> Edit:
    """Import lines for a module that does not start with any."""
    body = file.module.body[file.module.get_docstring() is not None :]
    if not body:
        return file.insert(len(file.text), text)
    return file.insert(file.statement_start(file.span(body[0]).start), text + file.newline)

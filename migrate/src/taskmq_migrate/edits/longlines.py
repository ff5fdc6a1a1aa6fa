"""Wrap the lines that rules have written and that exceed the project's line length."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import libcst as cst

from taskmq_migrate.model import Edit, Span
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.text.editing import EditTree

__all__ = ["with_wrapped_lines"]


def with_wrapped_lines(file: PythonFile, old: str) -> PythonFile:
    """Lines of ``old`` stay, and so do those with a comment, which may concern the whole line.
    Without a configured length, rules choose their own layout, and only the app is wrapped."""
    known = set(old.splitlines())
    word = "" if file.has_line_length else "Converted"
    while word in file.text:
        tree = EditTree(file.text)
        for line in file.lines():
            text = file.source(line)
            is_long = len(text) > file.line_length and word in text and text not in known
            if is_long and not any(line.start <= each.start < line.end for each in file.comments()):
                edits = sorted(_wrappings(file, line), key=lambda each: each.start - each.end)
                tree.add(tuple(edits[:1]))
        if not tree:
            break
        file = PythonFile(file.path, tree.render(), file.facts)
    return file


def _wrappings(file: PythonFile, line: Span) -> Iterator[Edit]:
    """An edit for each list of items on the line, in the layout of Black."""
    text = file.source(line)
    indent = text.removesuffix(text.lstrip())
    for node, items in _lists(file):
        spans = [_without_comma(file, each) for each in items]
        is_on_line = spans and line.start <= spans[0].start and spans[-1].end <= line.end
        if not is_on_line or file.enclosing(node, cst.FormattedString):
            continue
        whole, codes = Span(spans[0].start, spans[-1].end), [file.source(each) for each in spans]
        is_import = isinstance(node, cst.ImportFrom)
        is_generator = any(isinstance(each, cst.GeneratorExp) for each in items[0].children)
        comma = "" if is_generator or file.text[whole.end :].startswith(",") else ","
        if whole.start == line.start + len(indent):
            if len(codes) > 1:
                yield file.replace(whole, f",{file.newline}{indent}".join(codes) + comma)
        elif is_import or file.span(node).end <= line.end:
            inner = file.newline + indent + file.module.default_indent
            body = ", ".join(codes)
            if is_import:
                body = f",{inner}".join(codes) + comma
            body = f"{inner}{body}{file.newline}{indent}"
            is_bare = isinstance(node, cst.ImportFrom) and node.lpar is None
            yield file.replace(whole, f"({body})" if is_bare else body)


def _lists(file: PythonFile) -> Iterator[tuple[cst.CSTNode, Sequence[cst.CSTNode]]]:
    yield from ((each, each.args) for each in file.nodes(cst.Call))
    yield from ((each, each.elements) for each in file.nodes(cst.Dict))
    yield from ((each, each.elements) for each in file.nodes(cst.List))
    for each in file.nodes(cst.ImportFrom):
        if not isinstance(each.names, cst.ImportStar):
            yield each, each.names


def _without_comma(file: PythonFile, item: cst.CSTNode) -> Span:
    span = file.span(item)
    return Span(span.start, span.start + len(file.source(span).rstrip().removesuffix(",").rstrip()))

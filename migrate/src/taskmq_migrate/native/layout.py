"""Write a decorator's new options in the layout of its old ones, with their comments."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import libcst as cst

from taskmq_migrate.edits.arguments import Part, Parts, comma_separated
from taskmq_migrate.model import Span
from taskmq_migrate.parsing.pythonfile import PythonFile

__all__ = ["Option", "unchanged", "with_options"]


@dataclass(frozen=True)
class Option:
    """A new argument, and the names of the old ones that it replaces.

    If its value is a call or a dict, ``parts`` end before the bracket and ``arguments`` follow.
    """

    parts: Parts
    sources: frozenset[str] = frozenset()
    arguments: Sequence[Parts] = ()
    brackets: str = "()"

    def flat(self) -> Parts:
        inner = (
            (self.brackets[0], *comma_separated(self.arguments), self.brackets[1])
            if self.arguments
            else ()
        )
        return (*self.parts, *inner)


def unchanged(file: PythonFile, argument: cst.Arg) -> Option:
    """An argument as it is written."""
    name = argument.keyword.value if argument.keyword is not None else ""
    return Option(
        (f"{name}=" if name else argument.star, file.whole(argument.value)), frozenset({name})
    )


def with_options(
    file: PythonFile, old: cst.BaseExpression, maker: Parts, options: Sequence[Option]
) -> Parts:
    """The decorator ``maker`` with its options, in place of the expression ``old``."""
    if not options:
        return (*maker, "()") if isinstance(old, cst.Call) and not old.args else maker
    flat = comma_separated([each.flat() for each in options])
    given = old.args if isinstance(old, cst.Call) else ()
    before = _before(file, given[0]) if given else "@"
    start = file.span(old).start
    line = file.text[file.line_start(start) : start]
    indent = line.removesuffix(line.lstrip())
    closing = f"{file.newline}{indent})"
    if before.strip():  # The options are on the line of the decorator.
        width = max(file.line_length, len(file.code(old).splitlines()[0]) + 1)
        if start - file.line_start(start) + _length(file, (*maker, "()", *flat)) <= width:
            return (*maker, "(", *flat, ")")
        before = indent + file.module.default_indent
    elif _share_a_line(file, old, given) and len(before) + _length(file, flat) <= file.line_length:
        return (*maker, f"({file.newline}{before}", *flat, closing)
    return (*maker, "(", *_one_per_line(file, given, options, before), closing)


def _share_a_line(file: PythonFile, old: cst.BaseExpression, given: Sequence[cst.Arg]) -> bool:
    return any(_before(file, each).strip() for each in given) and "#" not in file.code(old)


def _one_per_line(
    file: PythonFile, given: Sequence[cst.Arg], options: Sequence[Option], indent: str
) -> Parts:
    line, parts = file.newline + indent, list[Part]()
    unused = {each.keyword.value: each for each in given if each.keyword is not None}
    for option in options:
        replaced = [unused.pop(name) for name in list(unused) if name in option.sources]
        above = [each for old in replaced for each in _comments_above(file, old)]
        beside = [each for old in replaced if (each := _comment_beside(file, old)) is not None]
        for comment in sorted([*above, *beside[:-1]]):
            parts += (line, comment)
        parts += (line, *_wrapped(file, option, indent), ",")
        parts += ("  ", beside[-1]) if beside else ()
    return tuple(parts)


def _wrapped(file: PythonFile, option: Option, indent: str) -> Parts:
    if not option.arguments or len(indent) + _length(file, option.flat()) < file.line_length:
        return option.flat()
    line = file.newline + indent + file.module.default_indent
    inner = [part for each in option.arguments for part in (line, *_deeper(file, each), ",")]
    return (*option.parts, option.brackets[0], *inner, file.newline + indent + option.brackets[1])


def _deeper(file: PythonFile, parts: Parts) -> Iterator[Part]:
    """With the further lines of each value indented once more, unless they may be a string's."""
    for each in parts:
        text = each if isinstance(each, str) else file.source(each)
        is_plain = "\n" in text and not any(quotes in text for quotes in ('"""', "'''", "\\"))
        yield text.replace("\n", f"\n{file.module.default_indent}") if is_plain else each


def _before(file: PythonFile, argument: cst.Arg) -> str:
    start = file.span(argument).start
    return file.text[file.line_start(start) : start]


def _comments_above(file: PythonFile, argument: cst.Arg) -> list[Span]:
    found: list[Span] = []
    start = file.line_start(file.span(argument).start)
    while not _before(file, argument).strip():
        end, start = start, file.line_start(start - 1)
        text = file.text[start:end].rstrip("\r\n")
        if not text.lstrip().startswith("#"):
            break
        found.append(Span(start + text.index("#"), start + len(text)))
    return found


def _comment_beside(file: PythonFile, argument: cst.Arg) -> Span | None:
    end = file.whole(argument.value).end
    rest = file.text[end:].partition("\n")[0].rstrip("\r")
    if not rest.lstrip(" \t,").startswith("#"):
        return None
    return Span(end + rest.index("#"), end + len(rest))


def _length(file: PythonFile, parts: Parts) -> int:
    return sum(len(each if isinstance(each, str) else file.source(each)) for each in parts)

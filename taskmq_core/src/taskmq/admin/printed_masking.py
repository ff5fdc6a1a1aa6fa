"""Mask secrets by name in a ``repr`` that cannot be parsed, such as a truncated one."""

from __future__ import annotations

import re
from collections.abc import Container
from dataclasses import dataclass, field

from .parameters import Parameters
from .secret_masking import MASK

__all__ = ["Printed", "mask_printed"]

STRING = r"""'(?:[^'\\]|\\.)*(?:'|\\?$)|"(?:[^"\\]|\\.)*(?:"|\\?$)"""
TOKEN = re.compile(rf"{STRING}|\w+|\S", re.DOTALL)
OPENING, CLOSING = frozenset("([{<"), frozenset(")]}>")
NOT_SECRET = ("None", "True", "False", "null", "true", "false", "...")


@dataclass
class Printed:
    """The masked ``text``, its secret ``values``, and the ``names`` whose whole value it had."""

    text: str = ""
    values: set[str] = field(default_factory=set)
    names: set[str] = field(default_factory=set)


def mask_printed(text: str, names: Container[str], positions: Parameters | None = None) -> Printed:
    """Mask the value after each ``name:`` or ``name=``. With ``positions``, the text is a tuple of
    positional arguments."""
    tokens, printed = list(TOKEN.finditer(text)), Printed()
    parts, copied = [], 0
    index = depth = position = 0
    while index < len(tokens):
        token, name = tokens[index][0], ""
        depth += (token in OPENING) - (token in CLOSING)
        if token in (":", "=") and index:
            name = tokens[index - 1][0].strip("'\"")
        elif positions is not None and depth == 1 and (token == "," or index == 0):  # noqa: S105
            name, position = positions.name_at(position), position + 1
        index += 1
        if name not in names or (end := _end_of_value(tokens, index)) == index:
            continue
        start, stop = tokens[index].start(), tokens[end - 1].end()
        if "..." not in text[start:stop]:
            printed.names.add(name)
        if text[start:stop] not in NOT_SECRET:
            printed.values.update(_values(tokens[index:end], text[start:stop]))
            parts += [text[copied:start], repr(MASK)]
            copied = stop
        index = end
    printed.text = "".join(parts) + text[copied:]
    return printed


def _end_of_value(tokens: list[re.Match[str]], start: int) -> int:
    depth = 0
    for index in range(start, len(tokens)):
        token = tokens[index][0]
        if depth == 0 and (token == "," or token in CLOSING):  # noqa: S105
            return index
        depth += (token in OPENING) - (token in CLOSING)
    return len(tokens)


def _values(tokens: list[re.Match[str]], text: str) -> list[str]:
    """The strings in a value, without dict keys; or the whole value if it has none."""
    following = [*(each[0] for each in tokens[1:]), ""]
    strings = [
        _unquoted(each[0])
        for each, after in zip(tokens, following, strict=True)
        if each[0][0] in "'\"" and after != ":"
    ]
    return strings or [text]


def _unquoted(string: str) -> str:
    return string[1:].removesuffix(string[0]).removesuffix("...")

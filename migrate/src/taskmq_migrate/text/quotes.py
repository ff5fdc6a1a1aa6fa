"""Give the string literals that rules write the quote style of their file."""

from __future__ import annotations

import io
import re
import tokenize
from collections.abc import Iterator

__all__ = ["match_quotes"]

PLAIN = re.compile(r'"[^"\'\\]*"')
MINIMUM = 3
"""A file with fewer single-quoted strings has no recognizable style."""


def match_quotes(before: str, after: str) -> str:
    """``after`` with its new strings in single quotes, if ``before`` clearly prefers them."""
    if before.count("'") < 2 * MINIMUM:
        return after
    try:
        old = [each.string for each in _strings(before)]
        single = sum(each.startswith("'") for each in old)
        if single < max(MINIMUM, 2 * sum(bool(PLAIN.fullmatch(each)) for each in old)):
            return after
        new = [each for each in _strings(after) if PLAIN.fullmatch(each.string)]
    except (SyntaxError, tokenize.TokenError):  # newer syntax than this interpreter's
        return after
    lines, kept = io.StringIO(after, newline="").readlines(), set(old)
    for token in new:
        if token.string not in kept:
            row, start, end = token.start[0] - 1, token.start[1], token.end[1]
            if lines[row][start:end] == token.string:
                lines[row] = f"{lines[row][:start]}'{token.string[1:-1]}'{lines[row][end:]}"
    return "".join(lines)


def _strings(text: str) -> Iterator[tokenize.TokenInfo]:
    """The string tokens outside f-strings, in which a change of quotes could end the string."""
    depth = 0
    for token in tokenize.generate_tokens(io.StringIO(text, newline="").readline):
        kind = tokenize.tok_name[token.type]
        depth += kind.endswith("STRING_START") - kind.endswith("STRING_END")
        if token.type == tokenize.STRING and not depth:
            yield token

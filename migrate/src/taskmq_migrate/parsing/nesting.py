"""Estimate how deeply Python text is nested. LibCST's parser would overflow its stack."""

from __future__ import annotations

import re

__all__ = ["is_too_deep"]

MAX_DEPTH = 2000
BRACKET = 8
"""The weight of a bracket: the parser needs this much more stack for it than for an operator."""
STRING = r"""
      '''(?:\\.|[^\\])*?''' | \"\"\"(?:\\.|[^\\])*?\"\"\"
    | '(?:\\.|[^'\\\n])*' | "(?:\\.|[^"\\\n])*"
"""
CODE = r"""
      (?P<open>[(\[{]) | (?P<close>[)\]}]) | (?P<comma>[,;])
    | (?P<nested>\b(?:lambda|for)\b)
    | (?P<branch>^[ \t]*(?:el)?if\b)
    | (?P<line>(?<!\\)(?<!\\\r)\n)
    | [-+*/%@&|^~<.] | >> | \b(?:and|await|if|not|or)\b
"""
IN_CODE = re.compile(
    rf"(?P<comment>\#.*?$) | (?P<string>{STRING}) | {CODE}", re.VERBOSE | re.DOTALL | re.MULTILINE
)
IN_STRING = re.compile(CODE, re.VERBOSE | re.MULTILINE)
HAS_FIELDS = re.compile(r"(?i)(?:\b[ft]r?|\br[ft])$")
FIELD = re.compile(r"\{[^}]{200,}")


def is_too_deep(text: str, tokens: re.Pattern[str] = IN_CODE) -> bool:
    """Whether an expression or a chain of ``elif`` is far deeper than a person would write."""
    outer: list[tuple[int, int]] = []
    base = depth = 0  # the depth of the enclosing bracket, and that of the current token
    branches: dict[str, int] = {}
    for found in tokens.finditer(text):
        kind = found.lastgroup
        if kind == "open":
            outer.append((base, depth + 1))
            base = depth = depth + BRACKET
        elif kind == "close":
            base, depth = outer.pop() if outer else (0, 0)
        elif kind == "comma":
            depth = base
        elif kind == "line":
            base, depth = (base, depth) if outer else (0, 0)
        elif kind == "nested":  # these go on after a comma
            base, depth = base + 1, depth + 1
        elif kind == "branch" and not outer:
            indent = found[0].rstrip("elif")
            branches[indent] = branches.get(indent, 0) + 1 if "elif" in found[0] else 0
            depth = branches[indent]
        elif kind != "comment":
            depth += 1
        if depth > MAX_DEPTH or (kind == "string" and _has_deep_field(text, found)):
            return True
    return False


def _has_deep_field(text: str, string: re.Match[str]) -> bool:
    prefix = text[max(0, string.start() - 3) : string.start()]
    fields = FIELD.findall(string[0]) if HAS_FIELDS.search(prefix) else []
    return any(is_too_deep(each, IN_STRING) for each in fields)

"""Find secrets in the ``repr`` of arguments: those with a secret name, and those it leaves out.

Every Celery message has an ``argsrepr`` and a ``kwargsrepr``. Unless the sender gave its own, they
leave values out only to limit their length and depth, and those values are not secrets.
"""

from __future__ import annotations

import dataclasses
import json
import re
from collections import Counter
from collections.abc import Container, Iterator
from contextlib import suppress
from typing import Any

from taskmq.jobs.argument_reprs import REPR_KEYS, reprs_of, with_reprs
from taskmq.jobs.envelope import Envelope

from .parameters import Parameters
from .secrets import MASK, leaves

__all__ = ["Printed", "headers_after_edit", "hides_values", "mask_omitted", "mask_printed"]

STRING = r"""'(?:[^'\\]|\\.)*(?:'|\\?$)|"(?:[^"\\]|\\.)*(?:"|\\?$)"""
TOKEN = re.compile(rf"{STRING}|\w+|\S", re.DOTALL)
OPENING, CLOSING = frozenset("([{<"), frozenset(")]}>")
NOT_SECRET = ("None", "True", "False", "null", "true", "false", "...")
TRUNCATED_LENGTH = 1_000
"""Celery cuts a repr at about 1,024 characters, and marks the cut with three dots."""
MAX_DEPTH = 3
"""Celery prints the containers below this level as ``[...]``."""
ELIDED = re.compile(r"[(\[{],?\.\.\.,?[)\]}]")
NEAR_THE_CUT = 120
"""Characters that may lie between the last whole value and the end of a truncated repr."""
START_LENGTH = 40
TYPE_MARKS = {"bytes": ("b'", 'b"'), "base64": ("b'", 'b"'), "uuid": ("UUID(",)}
"""How the types that kombu's JSON tags appear in a repr, if not by their name or value."""


def hides_values(text: str, value: Any) -> bool:
    """Whether ``text`` leaves out a part of the JSON value that a plain repr would have."""
    is_truncated = len(text) >= TRUNCATED_LENGTH and "..." in text[-NEAR_THE_CUT:]
    position = 0
    for part in _printed_parts(value, MAX_DEPTH if ELIDED.search(text) else -1):
        forms = _forms(part)
        ends = [at + len(form) for form in forms if (at := text.find(form, position)) >= 0]
        if not ends:
            rest = text[position:]
            is_cut = len(rest) < NEAR_THE_CUT or any(
                form[:START_LENGTH] in rest[:NEAR_THE_CUT] for form in forms
            )
            return not (is_truncated and is_cut)
        position = min(ends)
    return False


def mask_omitted(text: str, value: Any, found: set[str]) -> Any:
    """``args`` or ``kwargs`` with `MASK` for each part that ``text`` lacks. Adds the masked values
    to ``found``."""
    counts = Counter(leaves(value))

    def is_shown(part: Any) -> bool:
        if _is_tagged(part):
            return any(form in text for form in _forms(part))
        # A secret may equal a value that is shown, so each of its uses must be in the text.
        return any(_count(form, text) >= max(1, counts[str(part)]) for form in _forms(part))

    def masked(part: Any) -> Any:
        if isinstance(part, list):
            return [masked(item) for item in part]
        if isinstance(part, dict) and not _is_tagged(part):
            if not part or any(_count(key, text) for key in part):
                return {k if _count(k, text) else MASK: masked(v) for k, v in part.items()}
        elif is_shown(part):
            return part
        found.update(leaves(part["__value__"] if _is_tagged(part) else part))
        return MASK

    if isinstance(value, dict):  # the names of parameters are no secrets
        return {name: masked(item) for name, item in value.items()}
    return masked(value) if isinstance(value, list) else value


def headers_after_edit(stored: Envelope, args: bytes, kwargs: bytes) -> dict[str, Any]:
    """The headers of a job with new arguments. A plain repr is rebuilt from them. One that hid
    something stays, and so also hides the new values."""
    reprs = reprs_of(stored.headers)
    for field, old, new in (("args", stored.args, args), ("kwargs", stored.kwargs, kwargs)):
        key = REPR_KEYS[field]
        with suppress(ValueError, RecursionError):  # not JSON
            before, after = json.loads(bytes(old)), json.loads(new)
            if key in reprs and before != after and not hides_values(reprs[key], before):
                reprs[key] = new.decode()
    return with_reprs(stored.headers, reprs) if reprs else stored.headers


def _count(form: str, text: str) -> int:
    """How often ``form`` occurs other than as a part of a longer word or number."""
    if form not in text:
        return 0
    return len(re.findall(rf"(?<!\w){re.escape(form)}(?!\w)", text))


def _is_tagged(value: Any) -> bool:
    return isinstance(value, dict) and value.keys() == {"__type__", "__value__"}


def _printed_parts(value: Any, levels: int) -> Iterator[Any]:
    """The keys and single values in the order of a repr, down to ``levels`` (-1: all)."""
    if _is_tagged(value) or not isinstance(value, (dict, list)):
        yield value
    elif levels and isinstance(value, dict):
        for key, item in value.items():
            yield key
            yield from _printed_parts(item, levels - 1)
    elif levels:
        for item in value:
            yield from _printed_parts(item, levels - 1)


def _forms(part: Any) -> tuple[str, ...]:
    """The ways in which producers print a single value."""
    if _is_tagged(part):
        kind = str(part["__type__"])
        return (*TYPE_MARKS.get(kind, (kind, kind.title())), *leaves(part["__value__"]))
    if not isinstance(part, str):
        return repr(part), json.dumps(part)
    constant = {"true": "True", "false": "False", "null": "None"}.get(part, part)  # as a dict key
    return constant, part, repr(part)[1:-1], part.replace("'", "\\'"), json.dumps(part)[1:-1]


@dataclasses.dataclass
class Printed:
    """The masked ``text``, its secret ``values``, and the ``names`` whose whole value it had."""

    text: str = ""
    values: set[str] = dataclasses.field(default_factory=set)
    names: set[str] = dataclasses.field(default_factory=set)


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

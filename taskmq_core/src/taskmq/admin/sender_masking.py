"""Mask the arguments that a Celery sender left out of its ``argsrepr`` or ``kwargsrepr``.

Every Celery message has both texts. Unless the sender gave its own, they are plain reprs that
leave values out only to limit their length and depth, and those values are not secrets.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from taskmq.envelope import Envelope
from taskmq.model.argument_reprs import REPR_KEYS, reprs_of, with_reprs

from .secret_masking import MASK, leaves

__all__ = ["headers_after_edit", "hides_values", "mask_omitted"]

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

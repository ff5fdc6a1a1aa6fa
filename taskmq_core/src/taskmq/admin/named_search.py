"""Match a search such as ``customer=42`` exactly, by the name of a task's parameter."""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any

from taskmq.jobs.envelope import Envelope
from taskmq.transport.event_source import TEXT

from .masking.job_secrets import ARGUMENTS, parsed, payloads_of
from .masking.redaction import ENCODED_BODY, Redaction
from .masking.secrets import MASK

__all__ = ["by_name", "has_values", "is_same_value", "named_values"]

NAMED = re.compile(r"([^\W\d]\w*)\s*=(?!=)\s*(.+)", re.DOTALL)
NOT_A_LITERAL = (SyntaxError, ValueError, TypeError, MemoryError, RecursionError)


@lru_cache(maxsize=16)
def named_values(text: str) -> Mapping[str, tuple[Any, ...]]:
    """The values that each name may have; empty if the text is not of the form ``name=value``.

    >>> named_values("customer=42, plan='7'")
    {'customer': ('42', 42), 'plan': ('7',)}
    """
    found = NAMED.fullmatch(text.strip())
    if found is None:
        return {}
    with suppress(*NOT_A_LITERAL):
        source = f"task({found[0]})"
        call = ast.parse(source, mode="eval").body
        if isinstance(call, ast.Call) and len(call.keywords) > 1:
            texts = {each.arg: ast.get_source_segment(source, each.value) for each in call.keywords}
            return {str(name): _readings(str(value)) for name, value in texts.items()}
    return {found[1]: _readings(found[2])}


def has_values(
    envelope: Envelope, redaction: Redaction, wanted: Mapping[str, tuple[Any, ...]]
) -> bool | None:
    """``None`` if the arguments cannot be read, or if their names are unknown."""
    payloads, parameters = payloads_of(envelope), redaction.parameters
    if envelope.codec == TEXT:
        texts = (redaction.printed(n, json.loads(payloads[n].data) or "") for n in ARGUMENTS)
        args, kwargs = (_literal(text or "") for text in texts)
    else:
        args, kwargs = map(parsed, payloads.values())
    stored = by_name(parameters.positional, args, kwargs)
    if not wanted.keys() <= stored.keys():  # decided by names alone, so it reveals no value
        is_read = isinstance(args, (list, tuple)) and isinstance(kwargs, dict)
        is_named = is_read and (parameters.names or not args)
        return False if is_named and ENCODED_BODY not in envelope.headers else None
    if not all(any(_equals(stored[n], each) for each in wanted[n]) for n in wanted):
        return False
    if envelope.codec == TEXT:
        return not any(MASK in repr(stored[name]) for name in wanted)
    shown = by_name(parameters.positional, *map(redaction.argument, ARGUMENTS))
    return all(name in shown and shown[name] == stored[name] for name in wanted)


def is_same_value(stored: Any, wanted: Any) -> bool:
    """Equality, except that a bool equals no number, at any depth."""
    if isinstance(stored, dict) and isinstance(wanted, dict):
        has_same_keys = stored.keys() == wanted.keys()
        return has_same_keys and all(is_same_value(stored[key], wanted[key]) for key in wanted)
    if isinstance(stored, (list, tuple)) and isinstance(wanted, (list, tuple)):
        return len(stored) == len(wanted) and all(map(is_same_value, stored, wanted))
    if isinstance(stored, list) and isinstance(wanted, (set, frozenset)):  # JSON has no sets
        is_present = (any(is_same_value(item, each) for item in stored) for each in wanted)
        return len(stored) == len(wanted) and all(is_present)
    try:
        return isinstance(stored, bool) == isinstance(wanted, bool) and bool(stored == wanted)
    except ValueError:  # the comparison of arrays has no truth value
        return False


def by_name(positional: tuple[str, ...], args: Any, kwargs: Any) -> dict[str, Any]:
    """The arguments that a call has passed, by the names of their parameters."""
    named = zip(positional, args if isinstance(args, (list, tuple)) else (), strict=False)
    return {**dict(named), **(kwargs if isinstance(kwargs, dict) else {})}


def _readings(text: str) -> tuple[Any, ...]:
    """Text without quotes stands for itself, and for the value that it spells."""
    with suppress(*NOT_A_LITERAL):
        value = json.loads(text)
        return (value,) if isinstance(value, str) else (text, value)
    # Python would also read 4_2, 0x2a and 42#b as 42.
    if text in ("None", "True", "False") or text[0] + text[-1] in ("''", "[]", "{}"):
        value = _literal(text)
        return (value,) if isinstance(value, str) else (text, value)
    return (text,)


def _literal(text: str) -> Any:
    """The value of a Python literal, or else the text."""
    with suppress(*NOT_A_LITERAL):
        return ast.literal_eval(text)
    return text


def _equals(stored: Any, wanted: Any) -> bool:
    if isinstance(stored, dict) and stored.keys() == {"__type__", "__value__"}:
        stored = stored["__value__"]
        if isinstance(stored, dict) and stored.keys() == {"hex"} and isinstance(wanted, str):
            stored, wanted = stored["hex"], wanted.replace("-", "")  # a UUID in kombu's JSON
    return is_same_value(stored, wanted)

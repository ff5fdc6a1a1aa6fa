"""Read the ``repr`` texts in Celery's events as JSON, so that the redaction hook can filter them.

The texts are parsed, never evaluated.
"""

from __future__ import annotations

import ast
import json
import re
from typing import Any

from taskmq.codec import JSON, Payload
from taskmq.records import Failure
from taskmq.transport.event_source import TEXT

__all__ = ["arguments_of", "clipped", "failure_of", "payload_of", "without_call"]

MAX_REPR = 4_096
MAX_TRACEBACK = 16_384
TRUNCATED_LENGTH = 1_000
"""Celery cuts a repr at about 1,024 characters by default, and marks the cut with three dots."""
JSON_TYPES = re.compile(r"datetime\.(datetime|date|time)|UUID|Decimal")
"""The types that kombu's JSON adds. They become text."""
EXCEPTION = re.compile(r"([A-Za-z_][\w.]{0,199})(\(.*)", re.DOTALL)
INVALID_ESCAPE = re.compile(r"""\\[^\\'"nrtxuU]""")
"""No repr has one, and the parser would log a warning that quotes it."""
QUOTED_CALL = re.compile(r"\] args:[(\[].*")
UNPARSABLE = (SyntaxError, ValueError, TypeError, RecursionError, MemoryError)


def clipped(text: str, limit: int) -> str:
    """At most about ``limit`` characters of valid Unicode."""
    shown = text if len(text) <= limit else f"{text[:limit]}..."
    return shown.encode(errors="backslashreplace").decode()


def arguments_of(args: object, kwargs: object) -> tuple[Payload, Payload] | None:
    if not isinstance(args, str) or not isinstance(kwargs, str):
        return None
    first, second = payload_of(args), payload_of(kwargs)
    # `argsrepr` and `kwargsrepr` may be any text, and the hook expects a list and a dict.
    if first.data.startswith(b"[") and second.data.startswith(b"{"):
        return first, second
    return _text(args), _text(kwargs)


def payload_of(text: str) -> Payload:
    """JSON if the text is a complete literal, else `TEXT`."""
    try:
        return Payload(JSON, json.dumps(_literal(text), allow_nan=False).encode())
    except UNPARSABLE:
        return _text(text)


def failure_of(exception: str, traceback: str) -> Failure:
    """``exception`` is a repr such as ``ValueError('no')``."""
    if len(traceback) > MAX_TRACEBACK:
        half = MAX_TRACEBACK // 2
        traceback = f"{traceback[:half]}\n...\n{traceback[-half:]}"
    kind, message = "Exception", "" if exception == "None" else exception
    if found := EXCEPTION.fullmatch(exception):
        kind, message = found[1], found[2].removeprefix("(").removesuffix(")")
        try:
            value = _literal(message)
        except UNPARSABLE:
            value = None
        message = value if isinstance(value, str) else message
    return Failure(
        type=kind,
        message=clipped(without_call(message), MAX_REPR),
        traceback=clipped(without_call(traceback), 2 * MAX_TRACEBACK),
    )


def without_call(text: str) -> str:
    """An error's text without the arguments that Celery's ``MaxRetriesExceededError`` quotes. They
    include those that the sender hid, which no event or result reveals for masking."""
    return QUOTED_CALL.sub("]", text) if "retry " in text else text


def _text(text: str) -> Payload:
    return Payload(TEXT, json.dumps(clipped(text, MAX_REPR)).encode())


def _literal(text: str) -> Any:
    if len(text) > MAX_REPR or (len(text) > TRUNCATED_LENGTH and "..." in text):
        raise ValueError("the repr is truncated")
    if INVALID_ESCAPE.search(text.replace("\\\\", "")):
        raise ValueError("not a repr")
    return _value(ast.parse(text, mode="eval").body)


def _value(node: ast.expr | None) -> Any:
    if isinstance(node, ast.Constant):
        return node.value  # `json.dumps` refuses bytes, and the Ellipsis of an omitted part
    if isinstance(node, (ast.List, ast.Tuple)):
        return [_value(each) for each in node.elts]
    if isinstance(node, ast.Dict):
        return dict(zip(map(_value, node.keys), map(_value, node.values), strict=True))
    if isinstance(node, ast.UnaryOp):
        return ast.literal_eval(node)
    if isinstance(node, ast.Call) and JSON_TYPES.fullmatch(ast.unparse(node.func)):
        is_text = len(node.args) == 1 and isinstance(node.args[0], ast.Constant)
        return _value(node.args[0]) if is_text else ast.unparse(node)
    raise ValueError("not a literal")

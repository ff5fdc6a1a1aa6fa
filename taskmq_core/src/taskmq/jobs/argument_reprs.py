"""The ``argsrepr`` and ``kwargsrepr`` of a job that a Celery app sent."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import msgspec

from .envelope import Envelope

__all__ = ["MESSAGE", "REPRS", "REPR_KEYS", "envelope_for_masking", "reprs_of", "with_reprs"]

REPRS = "taskmq_reprs"
"""The envelope header with the reprs that the caller gave."""
MESSAGE = "taskmq_message"
"""The envelope header with a JSON list that starts with the headers of a Celery message."""
REPR_KEYS = {"args": "argsrepr", "kwargs": "kwargsrepr"}


def reprs_of(headers: Mapping[str, Any]) -> dict[str, str]:
    """``argsrepr`` and ``kwargsrepr`` from an envelope's headers, as far as it has them."""
    try:
        given = headers[REPRS] if REPRS in headers else json.loads(headers[MESSAGE])[0]
        return {key: str(given[key]) for key in REPR_KEYS.values() if given.get(key) is not None}
    except (LookupError, TypeError, ValueError, AttributeError, RecursionError):
        return {}


def with_reprs(headers: Mapping[str, Any], reprs: dict[str, str]) -> dict[str, Any]:
    """The headers of an envelope that has reprs, with these instead."""
    if REPRS in headers:
        return {**headers, REPRS: reprs}
    own, *others = json.loads(headers[MESSAGE])
    return {**headers, MESSAGE: json.dumps([{**own, **reprs}, *others])}


def envelope_for_masking(envelope: Envelope) -> bytes:
    """The envelope without the parts that masking does not need, to be stored with a job's log."""
    reprs = reprs_of(envelope.headers)
    headers = {REPRS: reprs} if reprs else {}
    bare = msgspec.structs.replace(envelope, headers=headers, trace={}, eta=None, enqueued_at=0.0)
    return msgspec.json.encode(bare)

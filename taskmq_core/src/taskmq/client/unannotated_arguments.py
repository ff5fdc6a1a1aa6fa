"""Warn of arguments that will arrive as text, because no annotation restores their type."""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from typing import Any
from uuid import UUID

from taskmq.call import Call
from taskmq.codec import BUILT_IN
from taskmq.support.annotations import parts_of
from taskmq.support.datetime_classes import REAL_CLASSES
from taskmq.support.warn_once import warn_once

__all__ = ["warn_of_unannotated"]

SENT_AS_TEXT = (bytes, bytearray, Decimal, UUID, *REAL_CLASSES.values())


def warn_of_unannotated(call: Call[Any], args: Sequence[object]) -> None:
    """Check a call that has been encoded. ``args`` are in their final positions."""
    task, app, spec = call.task, call.task._app, call.task._taskmq_spec
    if app is None or not app._front_end.explains_mistakes or app.config.serializer == "typed":
        return
    codec = call.with_.codec or task.policy.codec
    if not task.policy.convert or spec.decoder is not None or codec not in (None, *BUILT_IN):
        return
    try:
        arguments = spec.call_signature.bind_partial(*args, **call.kwargs).arguments
    except TypeError:  # The call's own check reports it, unless that is off.
        return
    for name, value in arguments.items():
        kind = _first_sent_as_text(value, app.codecs.registered_types)
        if kind is None or name in spec.parameters.hints:
            continue
        if object in parts_of(spec.parameters.written.get(name, object)):
            form = "base64 text" if issubclass(kind, (bytes, bytearray)) else "text"
            warn_once(
                "unannotated",
                f"{task.name}:{name}",
                f"task {task.name}: a {kind.__name__} value in argument {name!r} will arrive as "
                f"{form}. Annotate the parameter with the type that the task needs, or set "
                'serializer="typed"',
            )


def _first_sent_as_text(value: object, registered: tuple[type, ...]) -> type | None:
    if type(value) in registered:
        return None
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, (list, tuple, set, frozenset)):
        return next(filter(None, (_first_sent_as_text(item, registered) for item in value)), None)
    return type(value) if isinstance(value, SENT_AS_TEXT) else None

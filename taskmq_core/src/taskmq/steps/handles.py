"""Store the handles in a value, such as the one that ``delay()`` returns."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

__all__ = ["HandleCodec", "has_handles", "with_handles", "without_handles"]

TAG = "$job"


class HandleCodec(Protocol):
    """See `taskmq.client.front_end.FrontEnd`."""

    def handle_state(self, value: object) -> list[Any] | None: ...
    def handle_from(self, state: list[Any]) -> object: ...


def has_handles(handles: HandleCodec, value: object) -> bool:
    """Whether the value is a handle, or has one in its lists and dicts."""
    states: list[object] = []
    try:
        without_handles(handles, value, states.append)
    except RecursionError:  # it contains itself, and so cannot be stored anyway
        return False
    return bool(states)


def without_handles(
    handles: HandleCodec,
    value: Any,
    write: Callable[[list[Any]], object] = lambda state: {TAG: state},
) -> object:
    """The value with what ``write`` makes of the state of each handle in its lists and dicts."""
    if type(value) in (list, tuple):
        return [without_handles(handles, each, write) for each in value]
    if type(value) is dict:
        return {key: without_handles(handles, each, write) for key, each in value.items()}
    state = handles.handle_state(value)
    return value if state is None else write(state)


def with_handles(handles: HandleCodec, value: object) -> object:
    """The reverse of `without_handles` for a step's value."""
    if isinstance(value, list):
        return [with_handles(handles, each) for each in value]
    if type(value) is not dict:
        return value
    if value.keys() == {TAG}:
        return handles.handle_from(value[TAG])
    return {key: with_handles(handles, each) for key, each in value.items()}

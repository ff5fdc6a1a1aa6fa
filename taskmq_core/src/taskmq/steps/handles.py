"""Store the job handles in a step's value, such as the one that ``delay()`` returns."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .protocols import StepRuntime

__all__ = ["has_handles", "with_handles", "without_handles"]

TAG = "$job"


def has_handles(runtime: StepRuntime, value: object) -> bool:
    """Whether the value is a handle, or has one in its lists and dicts."""
    if isinstance(value, (list, tuple, dict)):
        parts = value.values() if isinstance(value, dict) else value
        return any(has_handles(runtime, each) for each in parts)
    return runtime.front_end.handle_state(value) is not None


def without_handles(runtime: StepRuntime, value: object) -> object:
    """The value with plain data in place of the handles in it, or in its lists and dicts."""
    if type(value) in (list, tuple):
        return [without_handles(runtime, each) for each in value]  # type: ignore[attr-defined]  # checked
    if type(value) is dict:
        return {key: without_handles(runtime, each) for key, each in value.items()}
    state = runtime.front_end.handle_state(value)
    return value if state is None else {TAG: state}


def with_handles(runtime: StepRuntime, value: object) -> object:
    """The reverse of `without_handles`."""
    if isinstance(value, list):
        return [with_handles(runtime, each) for each in value]
    if type(value) is not dict:
        return value
    if value.keys() == {TAG}:
        return runtime.front_end.handle_from(value[TAG])
    return {key: with_handles(runtime, each) for key, each in value.items()}

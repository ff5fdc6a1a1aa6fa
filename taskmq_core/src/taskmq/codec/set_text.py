"""Sort the sets that a value prints, and leave the rest of its text as it is."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from types import ModuleType

from taskmq.base.set_order import in_stable_order

from .standard_types import record_fields

__all__ = ["sort_sets_in_text"]


def sort_sets_in_text(text: str, value: object) -> str:
    """``text`` is how ``value`` prints. The result is the same in every process."""
    for members in _sets_in(value, {}) if "{" in text else ():
        texts = [sort_sets_in_text(repr(each), each) for each in in_stable_order(members)]
        # Members that hold sets have no stable order of their own.
        ordered = sorted(texts) if any("{" in each for each in texts) else texts
        text = text.replace(repr(members), f"{{{', '.join(ordered)}}}")
    return text


def _sets_in(value: object, seen: dict[int, object]) -> Iterator[set[object] | frozenset[object]]:
    """The outermost sets that are not empty."""
    if isinstance(value, (set, frozenset)):
        yield from [value] if value else ()
    elif id(value) not in seen and not isinstance(value, (type, ModuleType)):
        seen[id(value)] = value
        for part in _parts(value):
            yield from _sets_in(part, seen)


def _parts(value: object) -> Iterable[object]:
    if isinstance(value, Mapping):
        return *value, *value.values()
    if isinstance(value, (list, tuple, deque)):
        return value
    return (record_fields(value) or getattr(value, "__dict__", {})).values()

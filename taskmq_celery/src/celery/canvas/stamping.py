"""Stamps: headers that a visitor adds to every task of a canvas."""

from __future__ import annotations

from abc import ABCMeta, abstractmethod
from collections.abc import Mapping
from typing import Any

__all__ = ("GroupStampingVisitor", "StampingVisitor", "merged_stamps")

NAMES = "stamped_headers"
"""The header that lists which other headers are stamps."""


class StampingVisitor(metaclass=ABCMeta):
    """Chooses the stamps of a canvas. `Signature.stamp` calls these methods, and adds the dict that
    each returns to the headers.

    If a dict has no ``stamped_headers`` item, all its keys are stamps.
    """

    @abstractmethod
    def on_signature(self, sig: Any, **headers: Any) -> dict[str, Any]:
        """Called for every task and every enclosing canvas."""

    def on_group_start(self, sig: Any, **headers: Any) -> dict[str, Any]:
        """Called for a group before its tasks, which also get the returned stamps."""
        return {}

    def on_group_end(self, sig: Any, **headers: Any) -> None:  # noqa: B027  # optional hook
        """Called for a group after its tasks."""

    def on_chain_start(self, sig: Any, **headers: Any) -> dict[str, Any]:
        """Called for a chain before its tasks."""
        return {}

    def on_chain_end(self, sig: Any, **headers: Any) -> None:  # noqa: B027  # optional hook
        """Called for a chain after its tasks."""

    def on_chord_header_start(self, sig: Any, **header: Any) -> dict[str, Any]:
        """Called for a chord's header before its tasks. Defaults to `on_group_start`."""
        group = type(sig).TYPES["group"]
        if not isinstance(sig.tasks, group):
            sig.tasks = group(sig.tasks)
        return self.on_group_start(sig.tasks, **header)

    def on_chord_header_end(self, sig: Any, **header: Any) -> None:
        """Called for a chord's header after its tasks."""
        self.on_group_end(sig.tasks, **header)

    def on_chord_body(self, sig: Any, **header: Any) -> dict[str, Any]:
        """Called for a chord's body."""
        return {}

    def on_callback(self, callback: Any, **header: Any) -> dict[str, Any]:
        """Called for a linked callback."""
        return {}

    def on_errback(self, errback: Any, **header: Any) -> dict[str, Any]:
        """Called for a linked error callback."""
        return {}


class GroupStampingVisitor(StampingVisitor):
    """Stamps every task with the ids of the groups that it is in, as ``groups``."""

    def __init__(self, groups: list[str] | None = None, stamped_headers: Any = None) -> None:
        self.groups = groups or []
        self.stamped_headers = stamped_headers or []
        if "groups" not in self.stamped_headers:
            self.stamped_headers.append("groups")

    def on_signature(self, sig: Any, **headers: Any) -> dict[str, Any]:
        return {"groups": list(self.groups), NAMES: list(self.stamped_headers)}

    def on_group_start(self, sig: Any, **headers: Any) -> dict[str, Any]:
        if sig.id is None:
            sig.freeze()
        if sig.id not in self.groups:
            self.groups.append(sig.id)
        return super().on_group_start(sig, **headers)

    def on_group_end(self, sig: Any, **headers: Any) -> None:
        self.groups.pop()
        super().on_group_end(sig, **headers)


def merged_stamps(
    headers: Mapping[str, Any],
    from_visitor: Mapping[str, Any] | None,
    own: Mapping[str, Any] | None,
    append: bool,
) -> dict[str, Any]:
    """Merge a signature's stamps: the inherited ``headers``, then the visitor's, then the stamps
    among its ``own`` options. The first value wins, or with ``append`` all are kept."""
    merged = {NAMES: list(headers), **headers}  # by default, every header is a stamp
    if from_visitor is not None:
        from_visitor = {**from_visitor, NAMES: from_visitor.get(NAMES, list(from_visitor))}
        _merge_dictionaries(merged, from_visitor, aggregate_duplicates=append)
        merged[NAMES] = list(set(merged[NAMES]))
    if own is not None:
        names = {*(merged.get(NAMES) or ()), *(own.get(NAMES) or ())}
        stamps = {name: own[name] for name in own if name in names and name != NAMES}
        _merge_dictionaries(merged, stamps, aggregate_duplicates=append)
        merged[NAMES] = list(names)
    return merged


def _merge_dictionaries(
    d1: dict[str, Any] | None, d2: Mapping[str, Any] | None, aggregate_duplicates: bool = True
) -> None:
    """Merge ``d2`` into ``d1``. For a shared key, dicts are merged recursively. Otherwise the value
    in ``d1`` wins, or with ``aggregate_duplicates`` both are kept in a list."""
    for name, value in (d2 or {}).items():
        if d1 is None:
            return
        if name not in d1:
            d1[name] = value
            continue
        known = d1[name]
        if known is None:
            d1[name] = [value]
            continue
        if isinstance(known, dict) and isinstance(value, Mapping):
            _merge_dictionaries(known, value, aggregate_duplicates)
        elif isinstance(known, (list, set, tuple)) or isinstance(value, (list, set, tuple)):
            if aggregate_duplicates or name == NAMES:
                d1[name] = [*_as_list(known), *_as_list(value)]
        elif aggregate_duplicates and known != value:
            d1[name] = [known, value]


def _as_list(value: Any) -> list[Any]:
    return list(value) if isinstance(value, (list, set, tuple)) else [value]

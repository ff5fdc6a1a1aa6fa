"""A ``repr`` that limits length and depth, and never raises."""

from __future__ import annotations

from collections.abc import Iterable
from operator import length_hint
from typing import Any

__all__ = ("saferepr",)

BRACKETS: tuple[tuple[Any, str, str], ...] = (
    (list, "[", "]"),
    (tuple, "(", ")"),
    (frozenset, "frozenset({", "})"),
    (set, "{", "}"),
)
PLAIN = (int, float, bool, type(None))
SCALARS = frozenset({*PLAIN, str})
BUILT_IN = SCALARS | {dict, list, tuple}
SMALL_SIZE = 2048
"""The most items and characters on one level of a small value."""


def saferepr(
    o: Any, maxlen: int | None = None, maxlevels: int = 3, seen: set[int] | None = None
) -> str:
    """``repr(o)``, cut off after about ``maxlen`` characters and ``maxlevels`` levels.

    >>> saferepr([1, [2, [3, [4]]]])
    '[1, [2, [3, [...]]]]'
    """
    if type(o) in PLAIN or (
        type(o) is str and (maxlen is None or len(o) < maxlen) and "\\" not in o
    ):
        return repr(o)
    try:
        if not seen and _is_small(o, maxlevels):
            text = repr(o)
            if maxlen is None or len(text) <= maxlen:
                return text
    except (TypeError, ValueError):  # an unhashable class, or an int with too many digits
        pass
    return _Writer(maxlen, maxlevels, seen or set()).write(o)


def _is_small(value: Any, levels: int) -> bool:
    """Whether the value is a few built-in objects, so that plain ``repr`` is cheap and shallow
    enough."""
    items = [value]
    for _ in range(levels + 1):
        kinds = set(map(type, items))
        if not kinds <= BUILT_IN or sum(map(length_hint, items)) > SMALL_SIZE:
            return False
        if kinds <= SCALARS:
            return True
        outer, items = items, []
        for item in outer:
            if type(item) not in SCALARS:
                items += item
                if type(item) is dict:
                    items += item.values()
    return False


class _Writer:
    """Formats one value. ``left`` is the remaining character budget."""

    def __init__(self, maxlen: int | None, maxlevels: int, seen: set[int]) -> None:
        self.left = maxlen
        self.max_levels = maxlevels
        self.seen = seen
        self.parts: list[str] = []

    def write(self, value: Any) -> str:
        self._value(value, 0)
        return "".join(self.parts)

    @property
    def is_full(self) -> bool:
        return self.left is not None and self.left <= 0

    def _put(self, text: str, *, counts: bool = True) -> None:
        self.parts.append(text)
        if counts and self.left is not None:
            self.left -= len(text)

    def _value(self, value: Any, level: int) -> None:
        if type(value) is str or type(value) in PLAIN:
            self._scalar(value)
            return
        if isinstance(value, dict):
            self._nested(value, level, "{", "}", value.items())
            return
        for kind, opening, closing in BRACKETS:
            if isinstance(value, kind):
                if not value:
                    self._put(repr(value) if kind in (set, frozenset) else f"{opening}{closing}")
                    return
                if kind in (set, frozenset) and type(value) is not kind:
                    opening, closing = f"{type(value).__name__}({{", "})"
                end = f",{closing}" if kind is tuple and len(value) == 1 else closing
                self._nested(value, level, opening, end, value)
                return
        self._scalar(value)

    def _nested(
        self, value: Any, level: int, opening: str, closing: str, items: Iterable[Any]
    ) -> None:
        if id(value) in self.seen:
            self._put(f"<Recursion on {type(value).__name__} with id={id(value)}>")
            return
        self.seen.add(id(value))
        self._put(opening)
        if level >= self.max_levels and value:
            self._put("...")
        else:
            self._items(value, items, level)
        self._put(closing, counts=False)
        self.seen.discard(id(value))

    def _items(self, value: Any, items: Iterable[Any], level: int) -> None:
        for index, item in enumerate(items):
            if index:
                self._put(", ")
            if self.is_full:
                self._put("...", counts=False)
                return
            if isinstance(value, dict):
                key, item = item  # a dict item
                self._scalar(key)
                self._put(": ")
            self._value(item, level + 1)

    def _scalar(self, value: Any) -> None:
        if isinstance(value, bytes):
            self._bytes(value)
            return
        if isinstance(value, str) and self.left is not None and len(value) > self.left:
            text = repr(value[: max(self.left, 0)])
            self._put(f"{text[:-1]}...{text[-1]}")
            return
        try:
            text = repr(value)
        except Exception as error:
            text = f"<Unrepresentable {type(value)!r}{id(value):#x}: {error!r}>"
        if self.left is not None and len(text) > self.left:
            self._put(f"{text[: max(self.left, 0)]}...")
        else:
            self._put(text)

    def _bytes(self, value: bytes) -> None:
        """Write bytes as text if they are valid UTF-8, otherwise in hexadecimal."""
        left = len(value) if self.left is None else max(self.left, 0)
        dots = "..." if left < len(value) else ""
        try:
            text = value[:left].decode(errors="strict" if not dots else "ignore")
            if dots:
                value.decode()
        except UnicodeDecodeError:
            text = value.hex()
            dots = "..." if left < len(text) else ""
        self._put(f"b'{text[:left] if dots else text}{dots}'")

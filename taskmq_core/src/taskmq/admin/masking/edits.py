"""Put masked values back into edited arguments, so that a mask never reaches a task."""

from __future__ import annotations

from collections.abc import Container
from typing import Any

from taskmq.errors import ConfigError

from .secrets import MASK, credentials_in, leaves

__all__ = ["refuse_masks", "with_stored_secrets"]


def refuse_masks(where: str, value: Any, names: Container[str], stored: Any = None) -> None:
    """Raise `ConfigError` if a text that is not in ``stored`` is a mask, or a URL with one."""
    texts = list(set(leaves(value)).difference(leaves(stored)))
    if MASK in texts or MASK in credentials_in(texts, names):
        raise ConfigError(f"{where} contain {MASK}, which stands for a hidden value: enter it")


def with_stored_secrets(where: str, edited: Any, shown: Any, stored: Any) -> Any:
    """``edited`` with the stored value in place of each masked one that the edit left as it was
    shown. Raises `ConfigError` if a mask was moved, or is left inside a changed text."""
    if shown == stored:
        return edited
    if edited == shown:
        return stored
    if isinstance(edited, dict) and isinstance(shown, dict) and isinstance(stored, dict):
        return {
            key: with_stored_secrets(f"{where}[{key!r}]", item, shown[key], stored[key])
            if key in shown and key in stored
            else _without_masks(where, {key: item})[key]
            for key, item in edited.items()
        }
    lists = (edited, shown, stored)
    if all(isinstance(each, list) for each in lists) and len(set(map(len, lists))) == 1:
        return [
            with_stored_secrets(f"{where}[{n}]", *items)
            for n, items in enumerate(zip(*lists, strict=True))
        ]
    return _without_masks(where, edited)


def _without_masks(where: str, value: Any) -> Any:
    keys = value if isinstance(value, dict) else ()
    if any(MASK in text for text in (*keys, *leaves(value))):
        raise ConfigError(
            f"{where} has the mask {MASK} where it cannot be matched to a stored value: leave each "
            "masked value unchanged and in its place, or type the real value"
        )
    return value

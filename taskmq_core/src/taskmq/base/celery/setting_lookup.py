"""Look a setting up as Celery 5.6 does, for a Celery app and for a converted one.

Celery 5.6 tries one spelling in all places before it tries the next. So under a namespace, a
prefixed name in the source wins over a plain name that is set on the app, and the names of Celery 3
are never reached, because every plain name has a default.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Mapping

__all__ = ["NOT_FOUND", "WrittenSettings", "from_environment", "namespace_prefix"]

NOT_FOUND = object()
FROM_ENVIRONMENT = ("broker_url", "broker_read_url", "broker_write_url", "result_backend")
RESULT_BACKEND = "CELERY_RESULT_BACKEND"
"""The one old name that counts under any namespace."""


def from_environment(name: str) -> str | None:
    """The value of a variable such as ``CELERY_BROKER_URL``, which overrides its setting."""
    return os.environ.get(f"CELERY_{name.upper()}") if name in FROM_ENVIRONMENT else None


def namespace_prefix(namespace: str | None) -> str:
    """``CELERY_`` for the namespace ``CELERY`` or ``CELERY_``."""
    return f"{namespace.rstrip('_')}_" if namespace else ""


class WrittenSettings:
    """The values that were set on an app, by the names under which Celery 5.6 keeps them.

    ``new_names`` maps the names of Celery 3 to today's.
    """

    def __init__(self, new_names: Mapping[str, str]) -> None:
        self.values: dict[str, object] = {}
        self._new_names = new_names

    def set(
        self,
        key: str,
        value: object,
        prefix: str,
        source_keys: Callable[[], Collection[str]] | None,
    ) -> None:
        """``source_keys`` is ``None`` until the settings are first read. After that, an old name
        counts only beside a source that has no namespace and mostly old names."""
        if key in self._new_names and (
            source_keys is None or (not prefix and self._is_old_style(source_keys()))
        ):
            key = self._new_names[key]
        self.values[key] = value

    def discard(self, is_spelling: Callable[[str], bool]) -> None:
        """Remove a setting in all its spellings."""
        self.values = {key: each for key, each in self.values.items() if not is_spelling(key)}

    def find(
        self, name: str, old_name: str | None, prefix: str, read: Callable[[str, object], object]
    ) -> object:
        """The value that the project gives to a setting, or `NOT_FOUND`. ``read`` takes a key of
        the source and a default."""
        keys = [name]
        if prefix:
            prefixed = name if name.startswith(prefix) else prefix + name
            keys.insert(0, prefixed.upper() if prefix.isupper() else prefixed.lower())
        if old_name == RESULT_BACKEND:
            keys.append(old_name)
        for key in keys:
            value = self.values[key] if key in self.values else read(key, NOT_FOUND)
            if value is not NOT_FOUND:
                return value
        return NOT_FOUND if prefix or old_name is None else read(old_name, NOT_FOUND)

    def _is_old_style(self, keys: Collection[str]) -> bool:
        new_names = set(self._new_names.values())
        return sum(key in self._new_names for key in keys) > sum(key in new_names for key in keys)

"""`CelerySettings`: the ``conf`` of a converted app."""

from __future__ import annotations

import copy
import importlib
import os
import pkgutil
import sys
from collections.abc import Callable, Iterator, Mapping, MutableMapping
from pathlib import Path
from typing import Any

from taskmq.base.celery.releases import SETTING, VARIABLE, Choice, follows_5_6
from taskmq.base.celery.setting_lookup import (
    NOT_FOUND,
    WrittenSettings,
    from_environment,
    namespace_prefix,
)
from taskmq.errors import ConfigError

from .setting_names import HONOURED, NEW_NAMES, old_name

__all__ = ["CelerySettings"]

ABSENT: Any = NOT_FOUND
WATCHED = ("task_always_eager", "task_eager_propagates")
"""Celery reads these from the source for each call, so tests change them there."""


class CelerySettings(MutableMapping[str, Any]):
    """Settings under Celery's names, as items and as attributes.

    A value that is set here wins over the source, which is a mapping, an object or the import path
    of one. For a program from Celery 5.6, `WrittenSettings` has the order. The source is imported
    when the first setting is read. ``changed`` is called after each change.
    """

    _values: dict[str, Any]
    _written: WrittenSettings
    _was_read: bool
    _source: object
    _is_optional: bool
    _prefix: str
    _watched_keys: list[str]
    _changed: Callable[[], None]

    def __init__(self, changed: Callable[[], None], namespace: str | None = None) -> None:
        prefix = namespace_prefix(namespace)
        vars(self).update(_values={}, _changed=changed, _prefix=prefix, _is_optional=False)
        vars(self).update(_written=WrittenSettings(NEW_NAMES), _was_read=False)
        vars(self)["_source"] = os.environ.get("CELERY_CONFIG_MODULE") or None
        self._spell_watched_keys()

    def set_source(self, source: object, namespace: str | None, *, is_optional: bool) -> None:
        """Replace the source. If it is optional, a path that cannot be imported is ignored."""
        prefix = namespace_prefix(namespace) or self._prefix
        vars(self).update(_source=source, _prefix=prefix, _is_optional=is_optional)
        self._spell_watched_keys()
        self._changed()

    def _spell_watched_keys(self) -> None:
        vars(self)["_watched_keys"] = [key for name in WATCHED for key in self._spellings(name)]

    def watched_values(self) -> list[object]:
        """The source's values for `WATCHED`. This is cheap enough to call for each job."""
        source = self._loaded()
        return [] if source is None else [_read(source, key) for key in self._watched_keys]

    def given(self, name: str, default: Any = None) -> Any:
        """The value that the project gives to a setting, ignoring Celery's default."""
        if value := from_environment(name):
            return value
        vars(self)["_was_read"] = True
        as_5_6 = not name.startswith("taskmq_") and follows_5_6(self, Choice.SETTING_LOOKUP)
        value = self._given_in_5_6(name) if as_5_6 else self._given_since_5_7(name)
        return default if value is ABSENT else value

    def _given_since_5_7(self, name: str) -> Any:
        spellings = self._spellings(name)
        for source, keys in ((self._values, (name, *spellings)), (self._loaded(), spellings)):
            for key in keys:
                if (value := _read(source, key)) is not ABSENT:
                    return value
        return ABSENT

    def _given_in_5_6(self, name: str) -> Any:
        source, old = self._loaded(), old_name(name) if name.islower() else None
        return self._written.find(name, old, self._prefix, lambda key, _: _read(source, key))

    @property
    def source(self) -> object:
        """The settings object, or ``None``."""
        return self._loaded()

    def written(self) -> dict[str, str]:
        """The key of each value that may be meant for Celery, with the name that it stands for."""
        keys = self._source_keys()
        if self._prefix:
            keys = [key for key in keys if key in NEW_NAMES or key.startswith(self._prefix)]
        return {key: self._name(key) for key in (*keys, *self._values) if key[:1] != "_"}

    def _source_keys(self) -> list[str]:
        source = self._loaded()
        return list(source) if isinstance(source, Mapping) else dir(source) if source else []

    def update(self, other: Any = (), /, **settings: Any) -> None:
        """Set several settings as one change."""
        source_keys = self._source_keys if self._was_read else None
        for key, value in dict(other, **settings).items():
            self._written.set(key, value, self._prefix, source_keys)
            self._values[self._name(key)] = value
        self._changed()

    def setdefault(self, key: str, default: Any = None, /) -> Any:
        if self.given(self._name(key), ABSENT) is ABSENT:
            self[key] = default
        return self[key]

    def __getitem__(self, key: str) -> Any:
        name = self._name(key)
        value = self.given(name, ABSENT)
        if name == "timezone" and value in (ABSENT, None):
            value = _read(self._loaded(), "TIME_ZONE")
            value = self._values.get("TIME_ZONE", value)
        elif name in ("broker_read_url", "broker_write_url") and value in (ABSENT, None):
            value = self["broker_url"]
        if value is not ABSENT:
            return value
        default = HONOURED[name]
        if isinstance(default, dict):  # The caller may add entries to it.
            default = self._values[name] = self._written.values[name] = copy.copy(default)
        return default

    def __setitem__(self, key: str, value: Any) -> None:
        self.update({key: value})

    def __delitem__(self, key: str) -> None:
        name = self._name(key)
        del self._values[name]
        self._written.discard(lambda each: self._name(each) == name)
        self._changed()

    def __iter__(self) -> Iterator[str]:
        names = dict.fromkeys((*HONOURED, *self.written().values()))
        return iter([name for name in names if name in self])

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __getattr__(self, name: str) -> Any:
        value = ABSENT if name.startswith("_") else self.get(name, ABSENT)
        if value is ABSENT:
            raise AttributeError(f"the setting {name} is not set")
        return value

    def __setattr__(self, name: str, value: Any) -> None:
        self[name] = value

    def __delattr__(self, name: str) -> None:
        if self._name(name) not in self._values:
            raise AttributeError(f"the setting {name} is not set")
        del self[name]

    def _name(self, key: str) -> str:
        if key in NEW_NAMES:
            return NEW_NAMES[key]
        if self._prefix and key.startswith(self._prefix):
            return key.removeprefix(self._prefix).lower()
        return key

    def _spellings(self, name: str) -> tuple[str, ...]:
        prefixed = self._prefix + (name.upper() if self._prefix.isupper() else name)
        if name == SETTING:
            return prefixed, old_name(name), VARIABLE
        return (prefixed, old_name(name)) if name.islower() else (prefixed, name)

    def _loaded(self) -> object:
        if isinstance(path := self._source, str):
            try:
                vars(self)["_source"] = _imported(path)
            except ImportError as error:
                if not self._is_optional:
                    raise ConfigError(f"cannot import the settings {path!r}: {error}") from error
                vars(self)["_source"] = None
        return self._source


def _read(source: object, key: str) -> Any:
    if isinstance(source, Mapping):
        return source.get(key, ABSENT)
    return getattr(source, key, ABSENT)


def _imported(path: str) -> object:
    """A module, or an attribute of one. The working directory is searched too."""
    sys.path.append(folder := str(Path.cwd()))
    try:
        if ":" not in path:
            try:
                return importlib.import_module(path)
            except ModuleNotFoundError as error:
                if error.name != path or "." not in path:
                    raise
        return pkgutil.resolve_name(path)
    except AttributeError as error:
        raise ImportError(str(error)) from error
    finally:
        del sys.path[len(sys.path) - 1 - sys.path[::-1].index(folder)]

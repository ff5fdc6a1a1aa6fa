"""An app's configuration, and helpers for apps.

`Settings` looks a name up in this order: the values set on it or given to ``Celery(...)``, the
configuration source, the defaults. It accepts new names, old upper-case names, and names with the
source's namespace prefix. For a program from Celery 5.6, `WrittenSettings` has the order.
"""

from __future__ import annotations

import copy
import difflib
import logging
import os
import types
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping
from functools import partial
from typing import TYPE_CHECKING, Any

from celery._bridge.app.redact import MASK, sanitize_url, without_secrets
from celery._bridge.app.url_passwords import with_escaped_passwords
from celery.utils.imports import appstr
from taskmq.base.celery.releases import SETTING, VARIABLE, Choice, follows_5_6
from taskmq.base.celery.setting_lookup import NOT_FOUND, WrittenSettings, namespace_prefix
from taskmq.base.celery.settings import NEW_NAMES, OLD_NAMES, SETTINGS, WITHOUT_DEFAULT
from taskmq.base.first_use import SetupLock

from .defaults import find, searchresult

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "Settings",
    "appstr",
    "bugreport",
    "filter_hidden_settings",
    "find_app",
    "sanitize_url",
)

logger = logging.getLogger(__name__)

HIDDEN = ("API", "TOKEN", "KEY", "SECRET", "PASS", "PROFANITIES_LIST", "SIGNATURE", "DATABASE")
NOT_SETTINGS = (types.ModuleType, types.FunctionType, types.BuiltinFunctionType, type)


class Source:
    """A source of settings: a mapping, or any object with attributes. It is read on every lookup,
    so changes to it are seen."""

    def __init__(self, source: Any, namespace: str | None = None) -> None:
        self.source = source
        self.prefix = namespace_prefix(namespace)
        self._is_mapping = isinstance(source, Mapping)
        self._read = source.get if self._is_mapping else partial(getattr, source)
        self._spellings: dict[str, list[str]] = {}

    def spellings(self, name: str) -> list[str]:
        """The names under which this source may have a setting."""
        written = [name] if not self.prefix else []
        if self.prefix:
            written.append(self.prefix + (name.upper() if self.prefix.isupper() else name))
        if name in OLD_NAMES:
            written.append(OLD_NAMES[name])
        elif self.prefix and name == "TIME_ZONE":  # Django's own, outside the namespace
            written.append(name)
        elif name == SETTING:  # Django's settings and Celery 3's have only upper-case names
            written.append(VARIABLE)
        return written

    def keys(self) -> list[str]:
        """All names in the source, as written."""
        return list(self.source) if self._is_mapping else dir(self.source)

    def get(self, name: str, missing: Any) -> Any:
        if name not in self._spellings:
            self._spellings[name] = self.spellings(name)
        for written in self._spellings[name]:
            value = self._read(written, missing)
            if value is not missing:
                return value
        return missing

    def names(self) -> Iterator[str]:
        """The settings in this source, by their new names."""
        for written in self._written():
            if written in NEW_NAMES:
                yield NEW_NAMES[written]
            elif self.prefix and written.startswith(self.prefix):
                yield written[len(self.prefix) :].lower()
            elif not self.prefix and not written.startswith("_"):
                yield written

    def _written(self) -> Iterable[str]:
        if self._is_mapping:
            return list(self.source)
        if self.prefix:  # never touch attributes outside the namespace
            return [
                name
                for name in dir(self.source)
                if name.startswith(self.prefix) or name in NEW_NAMES
            ]
        return [name for name in dir(self.source) if name in SETTINGS or self._is_value(name)]

    def _is_value(self, name: str) -> bool:
        try:
            return not isinstance(self._read(name), NOT_SETTINGS)
        except Exception:  # Django raises for an empty SECRET_KEY, which Celery never reads.
            return False


class Settings(MutableMapping[str, Any]):
    """``app.conf``: settings as attributes and as items.

    The constructor takes mappings, of which earlier ones win, and single settings as keywords.
    ``deprecated_settings`` lists the ones that `maybe_warn_deprecated_settings` warns about. Every
    change increments ``revision``.
    """

    def __init__(
        self, *args: Any, deprecated_settings: set[str] | None = None, **kwargs: Any
    ) -> None:
        attributes = vars(self)
        attributes["_changes"] = {}
        attributes["_written"] = WrittenSettings(NEW_NAMES)
        attributes["_follows_5_6"] = None
        attributes["_known"] = {}
        attributes["_defaults"] = {}
        attributes["_extra_defaults"] = []
        attributes["_load"] = None
        attributes["_loaded"] = attributes["_changed"] = lambda *_args: None
        attributes["_source"] = None
        attributes["_loading_pid"] = None
        attributes["_warned"] = set()
        attributes["deprecated_settings"] = set(deprecated_settings or ())
        attributes["namespace"] = None
        attributes["revision"] = 0
        for changes in (*reversed(args), kwargs):
            for name, value in (changes or {}).items():
                self[name] = value

    @classmethod
    def reading(
        cls,
        load: Callable[[], Source | None],
        changes: Mapping[str, Any],
        *,
        namespace: str | None,
        loaded: Callable[[], Any],
        changed: Callable[[str | None], Any],
        lock: SetupLock,
    ) -> Settings:
        """Create settings with ``changes`` and a lazy source.

        ``load`` is called for the source when the first setting is read, and ``loaded`` after that.
        ``changed`` is called after every change, with the setting's name, or ``None`` if any may
        have changed. ``lock`` makes other threads wait for ``load``.
        """
        settings = cls()
        attributes = vars(settings)
        attributes.update(_load=load, _loaded=loaded, _changed=changed, namespace=namespace)
        attributes["_lock"] = lock
        settings.update(changes)
        return settings

    # -- names -------------------------------------------------------------------------------

    def _name(self, name: str) -> str:
        """The new name of a setting, whatever its spelling."""
        if name in SETTINGS:
            return name
        if name in NEW_NAMES:
            return NEW_NAMES[name]
        prefix = namespace_prefix(self.namespace)
        if prefix and name.startswith(prefix):
            return name[len(prefix) :].lower()
        return name

    # -- reading and writing -----------------------------------------------------------------

    def __getitem__(self, name: str) -> Any:
        value = self.get(name, _MISSING)
        if value is _MISSING:
            raise KeyError(name)
        return value

    def get(self, key: str, default: Any = None) -> Any:
        """A setting, or ``default`` if there is none of that name."""
        known = self._known  # keep this dict: a change in another thread replaces it
        if key in known:
            value = known[key]
        else:
            value = self._find(key)
            if not self.is_live:
                known[key] = value
        return default if value is _MISSING else value

    def _find(self, key: str) -> Any:
        name = key if key in SETTINGS else self._name(key)
        value = self._given(key, name)
        return self._default(name) if value is _MISSING else value

    def _given(self, key: str, name: str) -> Any:
        """The value that the program gives to the setting ``name``, which it spells ``key``."""
        if name.startswith("taskmq_") or not self._reads_as_5_6():
            return self._given_since_5_7(name)
        value = _MISSING if key == name else self._given_in_5_6(key)
        return self._given_in_5_6(name) if value is _MISSING else value

    def _reads_as_5_6(self) -> bool:
        follows: bool | None = self._follows_5_6
        if follows is None:
            # The source may name the release. In Celery 5.6, any read loads it.
            if self.namespace or follows_5_6(self._changes, Choice.SETTING_LOOKUP):
                self.load()
            if not self.is_loaded:  # until then, all releases read the same values
                return False
            follows = vars(self)["_follows_5_6"] = follows_5_6(self, Choice.SETTING_LOOKUP)
        return follows

    def _given_since_5_7(self, name: str) -> Any:
        if name in self._changes:
            return self._changes[name]
        if self._load is not None:
            self.load()
        return _MISSING if self._source is None else self._source.get(name, _MISSING)

    def _given_in_5_6(self, name: str) -> Any:
        read = (self._source or Source({}))._read
        prefix = namespace_prefix(self.namespace)
        return self._written.find(name, _new_key_to_old(name), prefix, read)

    def _source_keys(self) -> list[str]:
        return [] if self._source is None else self._source.keys()

    def _default(self, name: str) -> Any:
        for defaults in self._extra_defaults:
            if name in defaults:
                return defaults[name]
        if name in self._defaults:
            return self._defaults[name]
        if name not in SETTINGS:
            return _MISSING
        default = SETTINGS[name].default
        if isinstance(default, (dict, list, set)):  # mutable, so each app gets a copy
            default = self._defaults[name] = copy.copy(default)
        return default

    def __setitem__(self, name: str, value: Any) -> None:
        source_keys = self._source_keys if self.is_loaded else None
        self._written.set(name, value, namespace_prefix(self.namespace), source_keys)
        name = self._name(name)
        self._changes[name] = value
        self.touch(name)
        if self.is_loaded:
            self._warn_of_unknown([name])

    def __delitem__(self, name: str) -> None:
        name = self._name(name)
        del self._changes[name]
        self._written.discard(lambda key: self._name(key) == name)
        self.touch(name)

    def clear(self) -> None:
        """Discard the values set here. The configuration source stays."""
        self._changes.clear()
        self._written.values.clear()
        self.touch()

    def setdefault(self, key: str, default: Any = None) -> Any:
        """Set a value unless one was set explicitly, ignoring the built-in default, and return the
        setting."""
        if not self.value_set_for(key):
            self[key] = default
        return self[key]

    def touch(self, name: str | None = None) -> None:
        """Record that a setting (or any) has changed, so that dependent objects are rebuilt."""
        attributes = vars(self)
        attributes["revision"] += 1
        attributes["_known"] = {}
        attributes["_follows_5_6"] = None
        self._changed(name)

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and self._find(name) is not _MISSING

    def __iter__(self) -> Iterator[str]:
        self.load()
        names = dict.fromkeys(SETTINGS)
        for defaults in self._extra_defaults:
            names.update(dict.fromkeys(defaults))
        if self._source is not None:
            names.update(dict.fromkeys(self._source.names()))
        names.update(dict.fromkeys(self._changes))
        return iter(names)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        value = self._known.get(name, _MISSING)
        if value is _MISSING and (value := self.get(name, _MISSING)) is _MISSING:
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")
        return value

    def __setattr__(self, name: str, value: Any) -> None:
        if name == "changes":
            object.__setattr__(self, name, value)
        else:
            self[name] = value

    def __delattr__(self, name: str) -> None:
        try:
            del self[name]
        except KeyError:
            raise AttributeError(name) from None

    def __copy__(self) -> Settings:
        return Settings(dict(self))

    copy = __copy__

    def __repr__(self) -> str:
        return f"<{type(self).__name__}: {self.without_defaults()!r}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (dict(self.without_defaults()),)

    # -- derived settings --------------------------------------------------------------------

    @property
    def broker_url(self) -> str | None:
        """The environment variable ``CELERY_BROKER_URL`` takes precedence."""
        url: str | None = self._url("broker_url") or self["broker_host"]
        return url

    @property
    def broker_read_url(self) -> str | None:
        return self._url("broker_read_url") or self.broker_url

    @property
    def broker_write_url(self) -> str | None:
        return self._url("broker_write_url") or self.broker_url

    @property
    def result_backend(self) -> Any:
        """The environment variable ``CELERY_RESULT_BACKEND`` takes precedence."""
        return self._url("result_backend")

    def _url(self, name: str) -> Any:
        return with_escaped_passwords(os.environ.get(f"CELERY_{name.upper()}") or self[name])

    @property
    def task_default_exchange(self) -> str:
        return str(self["task_default_exchange"] or self["task_default_queue"])

    @property
    def task_default_routing_key(self) -> str:
        return str(self["task_default_routing_key"] or self["task_default_queue"])

    @property
    def timezone(self) -> Any:
        """A time zone or its name. Falls back to Django's ``TIME_ZONE``."""
        return self.first("timezone", "TIME_ZONE")

    @property
    def changes(self) -> dict[str, Any]:
        """A copy of the values set here or given to ``Celery(...)``. Assigning replaces them all.

        It includes ``deprecated_settings``, because pytest-celery pops that key.
        """
        # Under a namespace, Celery 5.6 ranks a value by its spelling, so a copy needs that.
        is_spelled = follows_5_6(self if self.is_loaded else self._changes, Choice.SETTING_LOOKUP)
        values = self._written.values if is_spelled else self._changes
        return {**values, DEPRECATED: set(self.deprecated_settings)}

    @changes.setter
    def changes(self, changes: Mapping[str, Any]) -> None:
        self.clear()
        self.update({name: changes[name] for name in changes if name != DEPRECATED})

    # -- the source --------------------------------------------------------------------------

    def load(self) -> None:
        """Read the configuration source, once. Errors from importing it propagate."""
        if self._load is None:
            return
        with self._lock:
            attributes = vars(self)
            if attributes["_load"] is None or self._loading_pid == os.getpid():
                return
            attributes["_loading_pid"] = os.getpid()
            try:
                attributes["_source"] = self._load()
                attributes["_load"] = None
            finally:
                attributes["_loading_pid"] = None
            self.touch()
            self._warn_of_unknown([*self._changes, *(self._source.names() if self._source else ())])
            self._loaded()

    @property
    def is_loaded(self) -> bool:
        return self._load is None

    @property
    def is_live(self) -> bool:
        """Whether a setting may change without a new ``revision``, because there is or will be a
        source."""
        return self._source is not None or self._load is not None

    def set_source(self, load: Callable[[], Source | None], namespace: str | None = None) -> None:
        """Switch to another source. The values set here stay."""
        attributes = vars(self)
        attributes["_load"] = load
        attributes["_source"] = None
        if namespace is not None:
            attributes["namespace"] = namespace
        self.touch()

    def set_namespace(self, namespace: str | None) -> None:
        """Accept names with this prefix from now on."""
        vars(self)["namespace"] = namespace
        if self._source is not None:
            vars(self)["_source"] = Source(self._source.source, namespace)
        self.touch()

    def add_defaults(self, d: Mapping[str, Any]) -> None:
        """Add an extension's defaults, which override Celery's."""
        self._extra_defaults.insert(0, {self._name(name): d[name] for name in d})
        self.touch()

    def _warn_of_unknown(self, names: Iterable[str]) -> None:
        """Warn about names that look misspelled. Other unknown names may belong to an extension."""
        for name in names:
            if name in SETTINGS or name in WITHOUT_DEFAULT or not name.islower():
                continue
            if name in self._warned:
                continue
            self._warned.add(name)
            matches = difflib.get_close_matches(name, SETTINGS, n=1, cutoff=0.85)
            if matches:
                logger.warning(
                    "unknown setting %r is kept but has no effect; did you mean %r?",
                    name,
                    matches[0],
                )

    # -- looking things up -------------------------------------------------------------------

    def spelling_of(self, name: str) -> str:
        """The name under which this app's settings module would set a setting."""
        self.load()
        return name if self._source is None else self._source.spellings(name)[0]

    def value_set_for(self, key: str) -> bool:
        """Whether the program has set the setting, also with `add_defaults`."""
        name = self._name(key)
        is_given = self._given(name, name) is not _MISSING
        return is_given or any(name in defaults for defaults in self._extra_defaults)

    def without_defaults(self) -> dict[str, Any]:
        """The explicitly set values, by their new names."""
        self.load()
        written = dict.fromkeys(self._source.names()) if self._source is not None else {}
        added = dict.fromkeys(name for defaults in self._extra_defaults for name in defaults)
        names = {**added, **written, **self._changes}
        return {name: self[name] for name in names if self.value_set_for(name)}

    def first(self, *names: str) -> Any:
        """The first value among these settings that is not ``None``."""
        for name in names:
            if (value := self.get(name)) is not None:
                return value
        return None

    def find_option(self, name: str, namespace: str = "") -> searchresult:
        """A setting by a part of its name; see `celery.app.defaults.find`."""
        return find(name, namespace)

    def find_value_for_key(self, name: str, namespace: str = "celery") -> Any:
        """The value of a setting found by a part of its name."""
        found = self.find_option(name, namespace)
        return self.get_by_parts(*(part for part in (found.namespace, found.key) if part))

    def get_by_parts(self, *parts: str) -> Any:
        """``get_by_parts("task", "always", "eager")``."""
        return self["_".join(part for part in parts if part)]

    def finalize(self) -> None:
        """Do nothing. Kept for compatibility."""

    def table(self, with_defaults: bool = False, censored: bool = True) -> dict[str, Any]:
        """The settings as a dict; passwords and keys are hidden."""
        found = dict(self) if with_defaults else self.without_defaults()
        found = {name: value for name, value in found.items() if not name.startswith("_")}
        return filter_hidden_settings(found) if censored else found

    def humanize(self, with_defaults: bool = False, censored: bool = True) -> str:
        """The settings as text, one per line."""
        table = self.table(with_defaults, censored)
        return "\n".join(f"{name}: {value}" for name, value in table.items())


_MISSING = NOT_FOUND
# The one key in `Settings.changes` that is not a setting.
DEPRECATED = "deprecated_settings"


def filter_hidden_settings(conf: Mapping[str, Any]) -> dict[str, Any]:
    """A copy in which values that look secret are masked."""

    def masked(name: str, value: Any) -> Any:
        if isinstance(value, Mapping):
            return filter_hidden_settings(value)
        upper = name.upper()
        if any(word in upper for word in HIDDEN):
            return MASK
        return without_secrets(value)

    return {name: masked(str(name), value) for name, value in conf.items()}


def _old_key_to_new(key: str) -> str | None:
    """The new name of a setting, from an old one."""
    return NEW_NAMES.get(key)


def _new_key_to_old(key: str) -> str | None:
    """The old name of a setting, from the new one."""
    return OLD_NAMES.get(key)


def bugreport(app: Celery) -> str:
    """Versions and settings, for a bug report."""
    from .report import bugreport

    report: str = bugreport(app)
    return report


def find_app(app: str, *args: Any, **kwargs: Any) -> Any:
    """Find the app that ``-A`` names: see `celery.app.lookup.find_app`."""
    from .lookup import find_app

    return find_app(app, *args, **kwargs)

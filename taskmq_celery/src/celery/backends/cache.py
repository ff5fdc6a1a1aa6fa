"""``cache+memcached://host:port/``: results in memcached. ``cache+memory://`` is this process.

With ``cache+memory://``, the results of tasks that ran in another process are read from the
engine's records.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterable
from importlib import import_module
from typing import TYPE_CHECKING, Any

from kombu.utils.encoding import bytes_to_str
from kombu.utils.functional import LRUCache
from kombu.utils.objects import cached_property

from celery.exceptions import CDeprecationWarning, ImproperlyConfigured
from celery.utils.log import get_logger
from taskmq.base.celery.releases import Choice, follows_5_6

from .base import KeyValueStoreBackend
from .drivers import optional_module

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("CacheBackend",)

logger = get_logger(__name__)

DEFAULT_PORT = 11211
MAX_RELATIVE_EXPIRES = 30 * 24 * 3600
"""Memcached interprets a larger value as a timestamp."""

NO_CLIENT = REQUIRES_BACKEND = (
    "The Memcached backend requires pymemcache, pylibmc or python-memcached: "
    "pip install 'celery[pymemcache]'"
)
NO_SERVERS = (
    "The Memcached backend needs servers, as in cache+memcached://127.0.0.1:11211/, got {!r}"
)
UNKNOWN_BACKEND = (
    "The cache backend {0!r} is unknown,\nPlease use one of the following backends instead: {1}"
)
W_CHORD_EXPIRES_TOO_LONG = (
    "result_chord_expires exceeds memcached's limit of 30 days: using 30 days"
)

_DUMMY_CLIENT_CACHE: Any = LRUCache(limit=5000)
"""The storage shared by this process's ``memory`` clients."""

PYLIBMC_ONLY_OPTIONS = frozenset({"behaviors", "binary", "min_compress_len"})
RETRY_OPTIONS = {
    "retry_attempts": "attempts",
    "retry_delay": "retry_delay",
    "retry_for": "retry_for",
    "do_not_retry_for": "do_not_retry_for",
}
DEFAULT_CLIENT_OPTIONS = {"default_noreply": False, "timeout": 5.0, "connect_timeout": 5.0}

Key = Any


def _pymemcache() -> dict[str, Any]:
    try:
        return {
            name: import_module(f"pymemcache.client.{name}")
            for name in ("base", "hash", "retrying")
        }
    except ImportError:
        raise ImproperlyConfigured(NO_CLIENT) from None


def get_memcache_client() -> tuple[Any, Any]:
    """Return the client factory and the key encoder. Raises `ImproperlyConfigured` if pymemcache is
    missing."""
    parts = _pymemcache()

    def factory(servers: Any, **options: Any) -> Any:
        addresses = _addresses(servers)
        for name in sorted(PYLIBMC_ONLY_OPTIONS & options.keys()):
            del options[name]
            warnings.warn(
                CDeprecationWarning(f"cache_backend_options: {name} is supported only by pylibmc"),
                stacklevel=2,
            )
        retry_options = {
            parameter: options.pop(name)
            for name, parameter in RETRY_OPTIONS.items()
            if name in options
        }
        options = {**DEFAULT_CLIENT_OPTIONS, **options}
        if len(addresses) == 1:
            client = parts["base"].Client(addresses[0], **options)
        else:
            client = parts["hash"].HashClient(addresses, **options)
        return (
            parts["retrying"].RetryingClient(client, **retry_options) if retry_options else client
        )

    return factory, bytes_to_str


def get_best_memcache(*args: Any, **kwargs: Any) -> tuple[Any, Any]:
    """The former name of `get_memcache_client`. It also finds Celery 5.6's libraries."""
    if (library := _legacy_library({})) is not None:
        return _legacy_factory(library), bytes_to_str
    warnings.warn(CDeprecationWarning("get_best_memcache is get_memcache_client"), stacklevel=2)
    return get_memcache_client()


def import_best_memcache() -> tuple[bool, Any, Any]:
    """Return whether the library is pylibmc, the library, and the key encoder."""
    if (library := _legacy_library({})) is not None:
        return library.__name__ == "pylibmc", library, bytes_to_str
    warnings.warn(CDeprecationWarning("import_best_memcache is get_memcache_client"), stacklevel=2)
    _pymemcache()
    return False, import_module("pymemcache"), bytes_to_str


def _legacy_library(conf: Any, options: Any = ()) -> Any:
    """pylibmc or python-memcached, if one of them is to be used instead of pymemcache.

    They read each other's values, but each assigns keys to several servers in its own way.
    """
    library = optional_module("pylibmc") or optional_module("memcache")
    if library is None or optional_module("pymemcache") is None:
        return library
    if "username" in options:  # pymemcache cannot log in
        return library
    return library if follows_5_6(conf, Choice.MEMCACHED_CLIENT) else None


def _legacy_factory(library: Any) -> Any:
    if library.__name__ == "pylibmc":
        return library.Client

    def factory(*args: Any, behaviors: Any = None, **options: Any) -> Any:
        return library.Client(*args, **options)

    return factory


def _addresses(servers: Any) -> list[Any]:
    """Convert servers to pymemcache's form: ``(host, port)`` pairs or socket paths."""
    single = isinstance(servers, str) or (
        isinstance(servers, tuple) and len(servers) == 2 and isinstance(servers[1], int)
    )
    try:
        found = [_address(each) for each in ([servers] if single else servers or ()) if each]
    except TypeError:
        found = []
    if not found:
        raise ImproperlyConfigured(NO_SERVERS.format(servers))
    return found


def _address(server: Any) -> Any:
    if isinstance(server, tuple):
        return server
    if not isinstance(server, str):
        raise TypeError(server)
    if server.startswith("/"):
        return server
    host, _, port = server.partition(":")
    return host, int(port or DEFAULT_PORT)


class DummyClient:
    """The memcached client interface over an in-process dictionary."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        self.cache: Any = _DUMMY_CLIENT_CACHE

    def get(self, key: Key, *args: Any, **kwargs: Any) -> Any:
        return self.cache.get(key)

    def get_multi(self, keys: Iterable[Key]) -> dict[Key, Any]:
        return {key: self.cache[key] for key in keys if key in self.cache}

    get_many = get_multi

    def set(self, key: Key, value: Any, *args: Any, **kwargs: Any) -> None:
        self.cache[key] = value

    def delete(self, key: Key, *args: Any, **kwargs: Any) -> None:
        self.cache.pop(key, None)

    def incr(self, key: Key, delta: int = 1) -> Any:
        return self.cache.incr(key, delta)

    def touch(self, key: Key, expire: Any) -> None:
        """Nothing expires here."""


backends: dict[str, Any] = {
    **dict.fromkeys(("memcache", "memcached", "pylibmc", "pymemcache"), get_memcache_client),
    "memory": lambda: (DummyClient, bytes_to_str),
}
"""By URL scheme, a function that returns the client factory and the key encoder."""


class CacheBackend(KeyValueStoreBackend):
    """Stores records in memcached, or in the memory of this process."""

    servers: Any = None
    supports_autoexpire = True
    supports_native_join = True
    implements_incr = True
    key_t = bytes_to_str

    def __init__(
        self,
        app: Celery,
        expires: Any = None,
        backend: Any = None,
        options: Any = None,
        url: str | None = None,
        **kwargs: Any,
    ) -> None:
        self.url = url
        super().__init__(app, url=url, **kwargs)
        conf = self.app.conf
        self.options = {**(conf.cache_backend_options or {}), **(options or {})}
        self.backend = url or backend or conf.cache_backend
        if self.backend:
            self.backend, _, servers = self.backend.partition("://")
            self.servers = servers.rstrip("/").split(";")
        self.expires = self.prepare_expires(expires, type=int)
        try:
            factory = backends[self.backend]
        except KeyError:
            known = ", ".join(backends)
            raise ImproperlyConfigured(UNKNOWN_BACKEND.format(self.backend, known)) from None
        library = None
        if factory is get_memcache_client and self.backend != "pymemcache":
            library = _legacy_library(conf, self.options)
        chosen: Any = factory() if library is None else (_legacy_factory(library), bytes_to_str)
        self._make_client, self.key_t = chosen  # type: ignore[method-assign]  # a plain function
        self._encode_prefixes()

    @cached_property
    def client(self) -> Any:
        """The memcached client."""
        return self._make_client(self.servers, **self.options)

    def get(self, key: Key) -> Any:
        return self.client.get(key)

    def mget(self, keys: Any) -> Any:
        many = getattr(self.client, "get_multi", None) or self.client.get_many
        return many(keys)

    def set(self, key: Key, value: Any) -> Any:
        return self.client.set(key, value, int(self.expires or 0))

    def delete(self, key: Key) -> Any:
        return self.client.delete(key)

    def incr(self, key: Key) -> Any:
        return self.client.incr(key, 1)

    def expire(self, key: Key, value: Any) -> Any:
        return self.client.touch(key, min(int(value or 0), MAX_RELATIVE_EXPIRES))

    def _apply_chord_incr(self, header_result_args: Any, body: Any, **kwargs: Any) -> Any:
        chord_key = self.get_key_for_chord(header_result_args[0])
        expires = int(self.chord_expires or 0)
        if expires > MAX_RELATIVE_EXPIRES:
            if self.app.conf.get("result_chord_expires", None) is not None:
                logger.warning(W_CHORD_EXPIRES_TOO_LONG)
            expires = MAX_RELATIVE_EXPIRES
        self.client.set(chord_key, 0, expires)
        super()._apply_chord_incr(header_result_args, body, **kwargs)
        self.expire(self.get_key_for_group(header_result_args[0]), expires)

    def as_uri(self, *args: Any, **kwargs: Any) -> str:
        servers = ";".join(self.servers or ())
        return f"{self.backend}://{servers}/"

    def __reduce__(self, args: tuple[Any, ...] = (), kwargs: Any = None) -> Any:
        given = {"expires": self.expires, "backend": self.as_uri(), "options": self.options}
        return super().__reduce__(args, {**given, **(kwargs or {})})

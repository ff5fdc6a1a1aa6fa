"""Get short-lived credentials for each new connection, from the URL's ``credential_provider``."""

from __future__ import annotations

import os
import pkgutil
import threading
import time
from collections.abc import Sequence
from concurrent.futures import Future, wait
from functools import cache
from typing import NamedTuple, Protocol

from taskmq.errors import ConfigError

__all__ = ["Credentials", "credentials_for"]

ABANDON_AFTER = 60.0
"""Seconds after which connections stop waiting for a call that hangs, and make another."""


class Provider(Protocol):
    """The interface of redis-py's credential providers."""

    def get_credentials(self) -> Sequence[str]:
        """``(password,)`` or ``(user, password)``."""


class Call(NamedTuple):
    result: Future[dict[str, str]]
    began: float


class Credentials:
    """Calls a provider in a thread, so that one that hangs cannot block a worker.

    Connections that open at the same time share a call. ``outage`` is the driver's error for a
    server that cannot be reached. Raises `ConfigError` for a wrong ``path``.
    """

    def __init__(self, path: str, scheme: str, outage: type[Exception]) -> None:
        self._path, self._outage = path, outage
        self._create = _provider_class(path, scheme)
        self._pid = 0
        self._provider: Provider | None = None
        self._call: Call | None = None

    def get(self, timeout: float) -> dict[str, str]:
        """The ``password``, and perhaps the ``user``. Raises ``outage``."""
        if self._pid != os.getpid():  # the parent's provider may hold sockets and locks
            self._pid, self._provider, self._call = os.getpid(), None, None
        call, now = self._call, time.monotonic()
        if call is None or call.result.done() or now - call.began > ABANDON_AFTER:
            call = self._call = Call(Future(), now)
            try:
                threading.Thread(
                    target=self._run, args=[call.result], name="taskmq-credentials", daemon=True
                ).start()
            except RuntimeError:  # the interpreter is exiting
                self._run(call.result)
        name = f"credential_provider {self._path}"
        if not wait([call.result], timeout).done:
            raise self._outage(f"{name} did not return within {timeout:.3g} seconds")
        if (error := call.result.exception()) is not None:
            reason = f"{type(error).__name__}: {error}"
            raise self._outage(f"{name} failed: {reason}") from error
        return call.result.result()

    def _run(self, result: Future[dict[str, str]]) -> None:
        try:
            if self._provider is None:
                self._provider = self._create()
            result.set_result(_login(self._provider.get_credentials()))
        except BaseException as error:  # the waiting connections report it
            result.set_exception(error)


@cache
def credentials_for(path: str, scheme: str, outage: type[Exception]) -> Credentials:
    """One for the process, since a provider keeps its token and may start a thread."""
    return Credentials(path, scheme, outage)


def _provider_class(path: str, scheme: str) -> type[Provider]:
    try:
        found: object = pkgutil.resolve_name(path)
    except (ImportError, AttributeError, ValueError) as error:
        raise ConfigError(
            f"{scheme}:// URL: cannot import credential_provider {path!r} ({error}); name a "
            "class, as in credential_provider=package.module.Class"
        ) from error
    if not (isinstance(found, type) and hasattr(found, "get_credentials")):
        raise ConfigError(
            f"{scheme}:// URL: credential_provider {path!r} must be a class with a method "
            "get_credentials()"
        )
    return found


def _login(returned: object) -> dict[str, str]:
    """The error does not show the value, which may contain a secret."""
    match returned:
        case (str(password),):
            return {"password": password}
        case (str(user), str(password)):
            return {"user": user, "password": password}
    raise TypeError("get_credentials() must return (password,) or (user, password), as strings")

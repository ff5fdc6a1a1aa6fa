"""Resolve the store to test from a URL or a third-party factory."""

from __future__ import annotations

import hashlib
import importlib
from typing import cast
from urllib.parse import urlsplit

from taskmq.base.clock import Clock
from taskmq.errors import ConfigError
from taskmq.plugins import open_transport
from taskmq.transport import Transport

from .subject import OpenStore

__all__ = ["resolve"]

PLACEHOLDER = "{case}"


def resolve(spec: str) -> OpenStore:
    """Return the function that opens a target's stores. Raises `ConfigError`.

    ``spec`` is a URL, in which ``{case}`` stands for the name of one case's store (a file URL may
    leave it out: the name is put before the suffix), or ``module:factory``, where
    ``factory(name, clock)`` opens the store of that name.
    """
    if "://" in spec:
        return _by_url(spec)
    module, separator, attribute = spec.partition(":")
    if not separator:
        raise ConfigError(f"{spec!r} is neither a URL nor module:factory")
    try:
        return cast("OpenStore", getattr(importlib.import_module(module), attribute))
    except (ImportError, AttributeError) as error:
        raise ConfigError(f"cannot import {spec!r}: {error}") from None


def _by_url(url: str) -> OpenStore:
    template = url if PLACEHOLDER in url else _with_placeholder(url)

    def open_store(name: str, clock: Clock) -> Transport:
        if url.startswith("postgres"):  # the name must be a valid schema name
            name = f"case_{hashlib.sha256(name.encode()).hexdigest()[:16]}"
        return open_transport(template.replace(PLACEHOLDER, name), clock=clock)

    return open_store


def _with_placeholder(url: str) -> str:
    path = urlsplit(url).path.strip("/")
    if not path:
        return url  # memory://: every open is a store of its own
    stem, dot, suffix = path.rpartition(".")
    if not dot:
        raise ConfigError(
            f"{url!r}: every case needs an empty store; put {PLACEHOLDER} where the URL names it"
        )
    return url.replace(path, f"{stem}-{PLACEHOLDER}.{suffix}")

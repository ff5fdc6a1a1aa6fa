"""Open a payload store by its URL."""

from __future__ import annotations

import os
from typing import Protocol
from urllib.parse import unquote

from taskmq.errors import ConfigError
from taskmq.transport.payload_store import PayloadStore, StoredPayload

from .files import FilePayloadStore
from .names import job_of
from .remote import FsspecPayloadStore

__all__ = ["PayloadStore", "StoredPayload", "job_of", "open_payload_store"]


class PayloadPlugins(Protocol):
    """The part of `taskmq.plugins.Plugins` that opens payload stores."""

    def make_payload_store(self, scheme: str, url: str) -> PayloadStore | None: ...


def open_payload_store(url: str, plugins: PayloadPlugins | None = None) -> PayloadStore:
    """The store behind ``url``: ``file:///path``, a plugin's scheme, or one that fsspec knows, such
    as ``s3://bucket/folder``. Raises `ConfigError`."""
    scheme, separator, path = url.partition("://")
    if not separator or not path:
        raise ConfigError(
            f"{url!r} is not a payload store URL; write e.g. file:///var/lib/payloads"
        )
    if scheme == "file":
        has_drive = os.name == "nt" and path[0] == "/" and path[2:3] == ":"  # file:///C:/payloads
        return FilePayloadStore(unquote(path[1:]) if has_drive else path)
    plugged = None if plugins is None else plugins.make_payload_store(scheme, url)
    return FsspecPayloadStore(url) if plugged is None else plugged

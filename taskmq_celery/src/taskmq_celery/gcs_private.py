"""The private names of google-cloud-storage that we use."""

from __future__ import annotations

from typing import Any

from taskmq.base.imports import Library

STORAGE = Library("google-cloud-storage", "google-cloud-storage==3.17.1")


def http_sessions(client: Any) -> list[Any]:
    """A client's session for requests and, if it has one, its session for renewing credentials."""
    if not STORAGE.supports("Sizing the connection pool of gs://", (client, "_http")):
        return []
    signer = getattr(getattr(client._http, "_auth_request", None), "session", None)
    return [client._http] if signer is None else [client._http, signer]

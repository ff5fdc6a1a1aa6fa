"""``elasticsearch://user:password@host:9200/index``: a document for each result, in Elasticsearch.

Use ``elasticsearch+https://…`` for TLS. Updates use optimistic concurrency: of two concurrent
writers, one gets a conflict and reads the document again.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable
from datetime import datetime, timezone
from typing import Any

from kombu.utils.encoding import bytes_to_str
from kombu.utils.url import url_to_parts

from celery import states

from .base import KeyValueStoreBackend
from .drivers import optional_module, optional_names, require

__all__ = ("ElasticsearchBackend",)

elasticsearch = optional_module("elasticsearch")

CONFLICT, TOO_MANY_REQUESTS = 409, 429
ENCODED = ("result", "traceback")
"""The fields that are encoded as text even when a record is stored as JSON."""


def _exceptions(*names: str) -> Any:
    """The named exception classes that the installed client has."""
    found = optional_names("elasticsearch.exceptions", *names)
    return tuple(each for each in found if each is not None)


NOT_FOUND = _exceptions("NotFoundError")
CONFLICTS = _exceptions("ConflictError")
ERRORS = _exceptions("ApiError", "TransportError")


class WriteConflictError(Exception):
    """A write had no effect because another came first. It may be retried."""


class _Client:
    """Adapts an Elasticsearch 8+ client to the older ``body``, ``params`` and ``doc_type``
    arguments."""

    def __init__(self, client: Any) -> None:
        self._client = client

    def __getattr__(self, name: str) -> Any:
        return getattr(self._client, name)

    def get(self, *, doc_type: Any = None, **kwargs: Any) -> Any:
        return self._client.get(**kwargs)

    def delete(self, *, doc_type: Any = None, **kwargs: Any) -> Any:
        return self._client.delete(**kwargs)

    def index(self, *, body: Any, params: Any = None, doc_type: Any = None, **kwargs: Any) -> Any:
        return self._client.index(document=body, **(params or {}), **kwargs)

    def update(self, *, body: Any, params: Any = None, doc_type: Any = None, **kwargs: Any) -> Any:
        return self._client.update(**body, **(params or {}), **kwargs)


class ElasticsearchBackend(KeyValueStoreBackend):
    """Stores records as documents."""

    index = "celery"
    doc_type: str | None = None
    """The document type, for servers before version 8."""
    scheme = "http"
    host = "localhost"
    port = 9200
    username: str | None = None
    password: str | None = None
    es_retry_on_timeout = False
    es_timeout: float = 10
    es_max_retries = 3

    def __init__(self, url: str | None = None, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, url=url, **kwargs)
        require(elasticsearch, "elasticsearch", "Elasticsearch", "elasticsearch")
        if url:
            self._apply_url(url)
        for name in ("retry_on_timeout", "timeout", "max_retries"):
            configured = self.app.conf.get(f"elasticsearch_{name}", None)
            if configured is not None:
                setattr(self, f"es_{name}", configured)
        self.es_save_meta_as_text = self.app.conf.get("elasticsearch_save_meta_as_text", True)
        self._server: Any = None

    def _apply_url(self, url: str) -> None:
        parts = url_to_parts(url)
        if parts.scheme and parts.scheme != "elasticsearch":
            self.scheme = parts.scheme
        self.host = parts.hostname or self.host
        self.port = parts.port or self.port
        self.username, self.password = parts.username, parts.password
        index, _, doc_type = (parts.path or "").strip("/").partition("/")
        self.index = index or self.index
        self.doc_type = doc_type or self.doc_type

    @property
    def server(self) -> Any:
        """The client, created on first use."""
        if self._server is None:
            self._server = self._get_server()
        return self._server

    def _get_server(self) -> Any:
        address = f"{self.scheme}://{self.host}:{self.port}"
        login = (self.username, self.password) if self.username else None
        shared = {"max_retries": self.es_max_retries, "retry_on_timeout": self.es_retry_on_timeout}
        client_cls = elasticsearch.Elasticsearch
        try:
            return client_cls(address, http_auth=login, timeout=self.es_timeout, **shared)
        except TypeError:  # version 9 renamed these two arguments
            client = client_cls(
                address, basic_auth=login, request_timeout=self.es_timeout, **shared
            )
        return _Client(client)

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        """True for conflicts, lost connections and overloaded servers."""
        if isinstance(exc, (WriteConflictError, *CONFLICTS)):
            return True
        if not isinstance(exc, ERRORS):
            return False
        status = getattr(exc, "status_code", None)
        return (
            not isinstance(status, int) or status in (CONFLICT, TOO_MANY_REQUESTS) or status >= 500
        )

    # -- documents ---------------------------------------------------------------------------

    def _locator(self, key: Any) -> dict[str, Any]:
        locator = {"id": bytes_to_str(key), "index": self.index}
        return {**locator, "doc_type": self.doc_type} if self.doc_type else locator

    def _get(self, key: Any) -> Any:
        return self.server.get(**self._locator(key))

    def _index(self, id: Any, body: Any, **kwargs: Any) -> Any:
        """Create a document. The client raises a conflict if it exists."""
        document = {bytes_to_str(name): value for name, value in body.items()}
        return self.server.index(
            **self._locator(id), body=document, params={"op_type": "create"}, **kwargs
        )

    def _update(self, id: Any, body: Any, state: str | None, **kwargs: Any) -> Any:
        """Replace a document's payload, unless that would overwrite a final state.

        Raises `WriteConflictError` if the write had no effect.
        """
        try:
            existing = self._get(id)
        except NOT_FOUND:
            existing = {}
        if not existing.get("found"):
            return self._index(id, body, **kwargs)
        stored = self._state_of(existing)
        if stored == states.SUCCESS or (
            stored in states.READY_STATES and state is not None and state in states.UNREADY_STATES
        ):
            return None
        document = {bytes_to_str(name): value for name, value in body.items()}
        version = {"if_primary_term": existing["_primary_term"], "if_seq_no": existing["_seq_no"]}
        response = self.server.update(
            **self._locator(id), body={"doc": document}, params=version, **kwargs
        )
        if response["result"] == "noop":
            raise WriteConflictError(f"the document {bytes_to_str(id)} was not changed")
        return response

    def _state_of(self, document: Any) -> str | None:
        """The task state in a document; ``None`` if it is missing or unreadable."""
        try:
            state: str = self.decode_result(document["_source"]["result"])["status"]
        except Exception:
            return None
        return state

    # -- keys and payloads -------------------------------------------------------------------

    def get(self, key: Any) -> Any:
        try:
            found = self._get(key)
            return found["_source"]["result"] if found["found"] else None
        except (*NOT_FOUND, TypeError, KeyError):
            return None

    def mget(self, keys: Iterable[Any]) -> list[Any]:
        return [self.get(key) for key in keys]

    def set(self, key: Any, value: Any) -> Any:
        return self._set_with_state(key, value, None)

    def _set_with_state(self, key: Any, value: Any, state: Any) -> Any:
        now = datetime.now(timezone.utc).isoformat(timespec="milliseconds")
        body = {"result": value, "@timestamp": now.replace("+00:00", "Z")}
        try:
            self._index(key, body)
        except CONFLICTS:
            self._update(key, body, state)

    def delete(self, key: Any) -> None:
        with contextlib.suppress(*NOT_FOUND):
            self.server.delete(**self._locator(key))

    # -- encoding ----------------------------------------------------------------------------

    def encode(self, data: Any) -> Any:
        """With ``elasticsearch_save_meta_as_text=False``, the record stays an object, and its
        result and traceback are encoded in place."""
        if self.es_save_meta_as_text or not isinstance(data, dict):
            return super().encode(data)
        for name in ENCODED:
            if data.get(name) is not None:
                data[name] = self._encode(data[name])[2]
        return data

    def decode(self, payload: Any) -> Any:
        if not isinstance(payload, dict):
            return super().decode(payload)
        for name in ENCODED:
            if payload.get(name):  # Celery stores false values, such as False, unencoded
                payload[name] = super().decode(payload[name])
        return payload

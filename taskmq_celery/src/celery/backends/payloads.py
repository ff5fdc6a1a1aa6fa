"""Serialize values, exceptions and records for a result backend."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from kombu.serialization import dumps, loads

from celery import states
from celery.result import ResultBase

from .encoding import (
    compress_payload,
    decompress_payload,
    exception_as_data,
    exception_from_data,
)

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("Payloads",)


class Payloads:
    """Encodes and decodes with the app's serializer and compression.

    All other methods go through ``encode`` and ``decode``, so subclasses can override those two.
    """

    READY_STATES = states.READY_STATES
    UNREADY_STATES = states.UNREADY_STATES
    EXCEPTION_STATES = states.EXCEPTION_STATES

    app: Celery
    serializer: str
    content_type: Any
    content_encoding: Any
    compression: str | None
    accept: Any

    def _encode(self, data: Any) -> Any:
        return dumps(data, serializer=self.serializer)

    def encode(self, data: Any) -> Any:
        """Serialize data to a text or bytes payload."""
        payload = self._encode(data)[2]
        return compress_payload(payload, self.compression) if self.compression else payload

    def decode(self, payload: Any) -> Any:
        """Deserialize a payload. Raises if its serializer is not accepted."""
        if payload is None:
            return payload
        return loads(
            decompress_payload(payload) or str(payload),
            content_type=self.content_type,
            content_encoding=self.content_encoding,
            accept=self.accept,
        )

    def encode_result(self, result: Any, state: str | None) -> Any:
        """The stored form of a return value or an exception."""
        if state in self.EXCEPTION_STATES and isinstance(result, BaseException):
            return self.prepare_exception(result)
        return self.prepare_value(result)

    def prepare_value(self, result: Any) -> Any:
        """The stored form of a value. Result objects become tuples."""
        if self.serializer != "pickle" and isinstance(result, ResultBase):
            return result.as_tuple()  # type: ignore[attr-defined]  # every subclass has it
        return result

    def prepare_exception(self, exc: BaseException, serializer: str | None = None) -> Any:
        """The stored form of an exception."""
        return exception_as_data(exc, serializer or self.serializer, self.encode)

    def exception_to_python(self, exc: Any) -> Any:
        """Rebuild a stored exception. Raises `SecurityError`, without calling anything, if it does
        not name an exception class."""
        return exception_from_data(exc, self.serializer, "celery.backends.base")

    def meta_from_decoded(self, meta: dict[str, Any]) -> dict[str, Any]:
        """Rebuild the exception in a decoded record."""
        if meta["status"] in self.EXCEPTION_STATES:
            meta["result"] = self.exception_to_python(meta["result"])
        return meta

    def decode_result(self, payload: Any) -> dict[str, Any]:
        """Decode a payload into a record."""
        return self.meta_from_decoded(self.decode(payload))

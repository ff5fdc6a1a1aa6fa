"""The part of a Celery app's engine that running jobs use."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from taskmq import App, errors
from taskmq.base.first_use import cached_property
from taskmq.codec import Payload

from .codec import JsonCodec, KombuCodec, StoredResult

if TYPE_CHECKING:
    from .wire.redis.result_writer import ResultWriter

__all__ = ["EngineBase"]


class EngineBase(App):
    """The ``app`` of each Celery job's context."""

    celery_conf: Any
    result_codec: str | None
    """The codec of ``result_serializer``, if that is set."""
    result_writer: ResultWriter | None
    """The transport's, if it has one."""
    _result_codecs: Mapping[str, JsonCodec | KombuCodec]

    @cached_property
    def runs_in_parallel(self) -> bool:
        """Whether a worker can start a task before the previous one is settled."""
        return self.config.concurrency > 1 and self.config.pool != "solo"

    def stored_result(self, payload: Payload) -> StoredResult:
        """Decode a result together with its children. Raises `taskmq.errors.DecodeError`."""
        codec = self._result_codecs.get(payload.codec)
        if codec is None:  # this codec stores no children
            return StoredResult(self.codecs.decode(payload), [])
        try:
            return codec.decode_with_children(payload.data)
        except Exception as error:
            raise errors.DecodeError(f"{payload.codec} cannot read a result: {error}") from error

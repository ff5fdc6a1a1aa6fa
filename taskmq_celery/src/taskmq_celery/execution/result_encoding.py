"""Encode a task's return value for the engine's record, with the worker's serializer."""

from __future__ import annotations

from typing import Any

from kombu.exceptions import EncodeError

from taskmq import TaskContext, errors
from taskmq.codec import Payload
from taskmq_celery.codec import StoredResult, codec_name

__all__ = ["IGNORED", "ResultEncoder"]

SCALARS = frozenset({str, int, bool, type(None)})
"""Types that every codec can encode. Not float: some codecs refuse NaN."""
PICKLE = codec_name("pickle")
IGNORED = Payload(codec_name("json"), b'{"__taskmq_ignored__":true}')
"""Stored where the producer expected a result and the worker's task ignores it."""


class ResultEncoder:
    """Encodes the result of one delivery."""

    def __init__(self, ctx: TaskContext, *, ignored: bool) -> None:
        self._engine: Any = ctx.app
        self._envelope = envelope = ctx.envelope
        self._is_wanted = envelope.feeds or (envelope.store_result and not ignored)
        self._checked: Payload | None = None

    def check(self, value: Any) -> Payload | None:
        """Fail the task before it is reported as a success, if its value cannot be stored. Returns
        the encoded value, if it had to be encoded for that.

        Raises `kombu.exceptions.EncodeError`, as Celery does.
        """
        if self._is_wanted and type(value) not in SCALARS:
            self._checked = self.encode(value, [])
        return self._checked

    def encode(self, value: Any, children: list[Any]) -> Payload | None:
        """The value with the results of the tasks that it called. Raises like `check`."""
        if not self._is_wanted:
            is_expected = self._envelope.store_result and self._envelope.workflow is None
            return IGNORED if is_expected else None
        if value is None and not children:
            return None
        if self._checked is not None and not children:
            return self._checked
        codec = self._codec()
        if codec != PICKLE and hasattr(value, "as_tuple") and hasattr(value, "id"):
            value = value.as_tuple()  # an AsyncResult or GroupResult
        try:
            payload: Payload = self._engine.codecs.encode(
                StoredResult(value, children) if children else value, codec
            )
        except errors.EncodeError as error:
            raise EncodeError(str(error.__cause__ or error)) from error
        return payload

    def _codec(self) -> str:
        """A value that becomes the next task's argument is encoded like this task's arguments."""
        envelope = self._envelope
        return envelope.codec if envelope.feeds else self._engine.result_codec or envelope.codec

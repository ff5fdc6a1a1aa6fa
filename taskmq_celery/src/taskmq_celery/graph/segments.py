"""The successors that a job carries in its headers, so that its task can read and edit them."""

from __future__ import annotations

import base64
from typing import Any, NamedTuple

from taskmq import App
from taskmq.codec import Payload

__all__ = ["Segment"]


class Segment(NamedTuple):
    """Some successors of a job."""

    signatures: Any
    """A list; in a header, its codec and its base64 text."""
    jobs: list[str]
    end: str | None = None
    """The job whose segment continues the chain."""
    is_awaited: bool = False
    """Whether a job outside the chain waits for it."""

    def as_header(self, engine: App, codec: str) -> list[Any]:
        """Raises `taskmq.errors.EncodeError`."""
        payload = engine.codecs.encode(self.signatures, codec)
        return [[payload.codec, base64.b64encode(payload.data).decode()], *self[1:]]

    def decoded(self, engine: App) -> list[Any]:
        """The signatures of a segment from a header. Raises `taskmq.errors.DecodeError`."""
        codec, text = self.signatures
        return list(engine.codecs.decode(Payload(codec, base64.b64decode(text))))

"""The broker message for a job: its id and due time, without its payload.

    {"job": "01J…", "queue": "mail", "priority": 5, "due": 1767225600.0}

It is only a hint. The store decides whether the job may run, when the job is claimed by id.
"""

from __future__ import annotations

import msgspec

from taskmq.jobs.envelope import Envelope

__all__ = ["CONTENT_TYPE", "Notice", "dump", "load", "notice_of"]

CONTENT_TYPE = "application/vnd.taskmq.notice+json"


class Notice(msgspec.Struct, frozen=True, omit_defaults=True):
    """A job that is available in a queue from ``due`` (epoch seconds)."""

    job: str
    queue: str
    priority: int = 0
    due: float | None = None


def notice_of(envelope: Envelope, now: float) -> Notice:
    """The notice for a job without dependencies."""
    due = envelope.eta if envelope.eta is not None and envelope.eta > now else None
    return Notice(envelope.id, envelope.queue, envelope.priority, due)


_encode = msgspec.json.Encoder().encode
_decode = msgspec.json.Decoder(Notice).decode


def dump(notice: Notice) -> bytes:
    """Its wire form."""
    return _encode(notice)


def load(body: bytes | str) -> Notice | None:
    """Decode a notice; ``None`` for a message that taskmq did not send."""
    try:
        return _decode(body)
    except (msgspec.DecodeError, UnicodeError):
        return None

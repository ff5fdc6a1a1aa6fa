"""A message that was fetched from a broker and is not acknowledged yet."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from typing import Any

from kombu.compression import compress

from taskmq.base.clock import real_monotonic
from taskmq_celery.wire.messages import BrokerMessage, MalformedMessage

__all__ = ["NOTES", "Fetched", "json_message"]

NOTES = "taskmq_notes"
"""Header of a republished message: our bookkeeping, as a JSON object. Tasks never see it."""
NOTE_TYPES: dict[str, Any] = {
    **dict.fromkeys(("exchange", "routing_key", "id", "queue", "reason", "error", "detail"), str),
    **dict.fromkeys(("redelivered", "rejected", "crashes"), int),
    **dict.fromkeys(("parked_at", "died_at"), (int, float)),
}
UNCOPIED_HEADERS = frozenset({"CC", "BCC", "x-acquired-count", "x-delivery-count"})
UNCOPIED_PROPERTIES = frozenset(
    {"application_headers", "body_encoding", "content_encoding", "content_type", "delivery_info"}
    | {"delivery_tag", "expiration", "user_id"}
    | {"DelaySeconds", "MessageDeduplicationId", "delay_seconds"}
)
"""These belong to one delivery, or would make the broker refuse, delay or drop a copy."""


@dataclass(eq=False, slots=True)
class Fetched:
    """A message, its queue, and the handle by which its driver settles it."""

    queue: str
    message: BrokerMessage
    handle: Any
    notes: dict[str, Any] = field(default_factory=dict)
    error: str | None = None
    """Why the body is unreadable. It is then kept exactly as it arrived."""
    renewed_at: float = field(default_factory=real_monotonic)
    task_id: str = ""
    is_running: bool = False
    """Its task has started. Current during `Driver.keep_alive` only."""

    @classmethod
    def from_kombu(cls, queue: str, source: Any, handle: Any) -> Fetched:
        """Wrap a ``kombu.Message``. A copy gets the delivery info of its original."""
        notes = _read_notes(source.headers.get(NOTES))
        try:
            message, error = BrokerMessage.from_kombu(source), None
        except MalformedMessage as problem:
            source.errors.clear()
            message, error = BrokerMessage.from_kombu(source), str(problem)
        if notes:
            names = notes.keys() & {"exchange", "routing_key", "redelivered"}
            info = {**message.delivery_info, **{name: notes[name] for name in names}}
            headers = {k: v for k, v in message.headers.items() if k != NOTES}
            message = message._replace(delivery_info=info, headers=headers)
        return cls(queue, message, handle, notes, error)

    @property
    def is_redelivered(self) -> bool:
        return bool(self.message.delivery_info.get("redelivered"))

    def copy(self, **notes: Any) -> BrokerMessage:
        """The message for publishing again, with further notes."""
        message = self.message
        route = {name: message.delivery_info.get(name) for name in ("exchange", "routing_key")}
        headers = {k: v for k, v in message.headers.items() if k not in UNCOPIED_HEADERS}
        headers[NOTES] = json.dumps({**route, **self.notes, **notes})
        properties = {k: v for k, v in message.properties.items() if k not in UNCOPIED_PROPERTIES}
        body = message.body
        if headers.get("compression") and self.error is None:
            body = compress(body, headers["compression"])[0]
        return message._replace(body=body, headers=headers, properties=properties)


def json_message(value: Any) -> BrokerMessage:
    """A message for one of our own queues."""
    return BrokerMessage(json.dumps(value).encode(), "application/json", "utf-8", {}, {}, {})


def _read_notes(text: Any) -> dict[str, Any]:
    if text is None:
        return {}
    try:
        return {k: v for k, v in json.loads(text).items() if isinstance(v, NOTE_TYPES.get(k, ()))}
    except (AttributeError, TypeError, ValueError):
        return {}

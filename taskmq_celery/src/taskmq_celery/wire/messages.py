"""Convert Celery task messages (protocol 1 and 2) into envelopes.

The envelope header `MESSAGE` keeps the message's headers, properties and embedded canvas. A plain
JSON body becomes the envelope's arguments. Any other body stays encoded in the header `BODY`, so
that ``accept_content`` and signatures are checked in the process that runs the task.
"""

from __future__ import annotations

import base64
import datetime
import json
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

import msgspec
from kombu import serialization
from kombu.compression import decompress
from kombu.exceptions import ContentDisallowed
from kombu.utils import json as kombu_json

from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.codec import FINITE
from taskmq.errors import DecodeError
from taskmq.jobs.envelope import VERSION, Envelope, Sealed
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.codec import JsonCodec, content_types
from taskmq_celery.configuration.engine_config import is_wanted, result_ttl
from taskmq_celery.message import BODY, ID, MESSAGE, limits
from taskmq_celery.wire.send_time import PREFIX, PROPERTY, follow_up_headers, sent_at

__all__ = [
    "EMBEDDED",
    "JSON",
    "Body",
    "BrokerMessage",
    "MalformedMessage",
    "MessageReader",
    "decode_body",
    "parse_payload",
    "runs_at_most_once",
    "timestamp",
]

JSON = "application/json"
STRING = frozenset({str})
EMBEDDED = ("callbacks", "errbacks", "chain", "chord")
"""The parts of a canvas that travel in a message's body."""

_split_body = msgspec.json.Decoder(tuple[msgspec.Raw, msgspec.Raw, msgspec.Raw]).decode
_encode_plain = msgspec.json.Encoder().encode
_tagged: Callable[[Any], Any] = kombu_json.JSONEncoder().default
_decode = JsonCodec().decode
_decode_plain = msgspec.json.Decoder().decode


class MalformedMessage(ValueError):
    """A message is not a task that this app can accept. The text says why."""


class BrokerMessage(NamedTuple):
    """A message as a broker delivered it, with its body decompressed."""

    body: bytes
    content_type: str | None
    content_encoding: str | None
    headers: Mapping[str, Any]
    properties: Mapping[str, Any]
    delivery_info: Mapping[str, Any]
    is_plain: bool = False
    """Whether headers and properties were read from strict JSON without tagged values."""

    @classmethod
    def from_kombu(cls, message: Any) -> BrokerMessage:
        """Copy a ``kombu.Message``. Raises `MalformedMessage` if it did not decompress."""
        if message.errors:
            raise MalformedMessage(f"cannot decompress the body: {message.errors[0][1]!r}")
        body = message.body or b""
        return cls(
            body.encode() if isinstance(body, str) else bytes(body),
            message.content_type,
            message.content_encoding,
            message.headers or {},
            message.properties or {},
            message.delivery_info or {},
        )


def parse_payload(payload: bytes) -> BrokerMessage:
    """The message in one item of a Redis list, in kombu's JSON form. Raises `MalformedMessage`."""
    try:
        fields, is_plain = _payload_fields(payload)
        headers, properties = fields.get("headers") or {}, fields.get("properties") or {}
        is_base64 = properties.get("body_encoding") == "base64"
        body = base64.b64decode(fields["body"]) if is_base64 else fields["body"].encode()
        if headers.get("compression"):
            body = decompress(body, headers["compression"])
    except Exception as error:  # each decompressor has errors of its own
        raise MalformedMessage(f"not a kombu message: {type(error).__name__}: {error}") from error
    return BrokerMessage(
        body,
        fields.get("content-type"),
        fields.get("content-encoding"),
        headers,
        properties,
        properties.get("delivery_info") or {},
        is_plain,
    )


def _payload_fields(payload: bytes) -> tuple[Any, bool]:
    if b'__"' not in payload:  # kombu's tags and our wrappers are keys with this suffix.
        try:
            return _decode_plain(payload), True
        except ValueError:
            pass
    return _decode(payload), False


class Body(NamedTuple):
    """A decoded message body."""

    args: list[Any] | tuple[Any, ...]
    kwargs: dict[str, Any]
    embed: dict[str, Any]


class MessageReader:
    """Reads messages with the settings and task definitions of one app."""

    def __init__(
        self, app: CeleryApp, *, trusted: bool = False, checks_bodies: bool = True
    ) -> None:
        """``trusted``: this process wrote the messages, so ``accept_content`` does not apply.

        Without ``checks_bodies``, a protocol 2 body that is not JSON is never deserialized.
        """
        self._app, self._trusted, self._checks_bodies = app, trusted, checks_bodies
        self._revision: int | None = None

    def read(
        self,
        message: BrokerMessage,
        queue: str,
        job_id: str | None = None,
        enqueued_at: float | None = None,
    ) -> Sealed:
        """The job for a message from ``queue``. Its id is the task's, unless ``job_id`` is given.

        Raises `MalformedMessage`.
        """
        self._load_settings()
        try:
            envelope = self._envelope(message, queue, job_id, enqueued_at or time.time())
            return Sealed(envelope, _encode_plain(envelope))
        except MalformedMessage:
            raise
        except ContentDisallowed as error:
            raise MalformedMessage(f"{error}: it is not in accept_content") from error
        except Exception as error:  # serializers and other producers' fields can raise anything
            raise MalformedMessage(f"{type(error).__name__}: {error}") from error

    def admit(
        self,
        message: BrokerMessage,
        queue: str,
        job_id: str | None = None,
        enqueued_at: float | None = None,
    ) -> Sealed:
        """Like `read`, for a worker that has taken the message: a refusal is reported to it."""
        try:
            return self.read(message, queue, job_id, enqueued_at)
        except MalformedMessage as error:
            if self._app._on_rejected is not None:
                self._app._on_rejected(message, error)
            raise

    def _load_settings(self) -> None:
        conf = self._app.conf
        if self._revision != conf.revision:
            self._accept = content_types(
                list(serialization.registry.name_to_type) if self._trusted else conf.accept_content
            )
            self._has_backend = is_wanted(conf.result_backend)
            self._result_ttl = result_ttl(conf.result_expires)
            self._revision = conf.revision

    def _envelope(
        self, message: BrokerMessage, queue: str, job_id: str | None, enqueued_at: float
    ) -> Envelope:
        headers = message.headers
        stored: dict[str, Any] = follow_up_headers(message.properties, enqueued_at)
        parts = self._plain_json(message)
        if parts is None:
            encoded = message.content_type, message.content_encoding
            if self._checks_bodies or "task" not in headers:
                payload = serialization.loads(message.body, *encoded, accept=self._accept)
                _body_of(payload)
                if isinstance(payload, Mapping):
                    headers = _protocol_1_headers(payload, headers)
            stored[BODY] = [*encoded, base64.b64encode(message.body).decode()]
            parts = msgspec.Raw(b"[]"), msgspec.Raw(b"{}"), msgspec.Raw(b"null")
        name, task_id = headers.get("task"), headers.get("id")
        if not isinstance(name, str) or task_id in (None, ""):
            raise MalformedMessage("not a task message: it needs the fields 'task' and 'id'")
        # Bad values fail here, and not when the task starts.
        int(headers.get("retries") or 0)
        stamps = dict(headers.get("stamps") or {})
        task_id = str(task_id)
        if job_id not in (None, task_id):
            stored[ID] = task_id
        if headers.get("stamped_headers"):
            stored["stamped_headers"] = list(headers["stamped_headers"])
            stored["stamps"] = stamps
        stored[MESSAGE] = _metadata(message, headers, parts[2])
        task = self._app._tasks.get(name)
        ignored = headers.get("ignore_result")
        if ignored is None:
            ignored = getattr(task, "ignore_result", False)
        keeps_result = self._has_backend and not ignored
        hard, soft = limits(headers.get("timelimit"))
        if hard and not soft and follows_5_6(self._app.conf, Choice.GLOBAL_TIME_LIMITS):
            hard = max(hard, float(headers["timelimit"][1] or 0))  # its pool waits for the soft one
        return Envelope(
            v=VERSION,
            id=job_id or task_id,
            task=name,
            queue=queue,
            args=parts[0],
            kwargs=parts[1],
            codec=JsonCodec.name,
            eta=timestamp(headers.get("eta")),
            expires_at=timestamp(headers.get("expires")),
            timeout=soft,
            hard_timeout=hard,
            ack="on_receipt" if runs_at_most_once(task) else "on_success",
            store_result=keeps_result,
            result_ttl=self._result_ttl if keeps_result else 0.0,
            headers=stored,
            enqueued_at=enqueued_at,
            sent_at=sent_at(message.properties, enqueued_at),
        )

    def _plain_json(self, message: BrokerMessage) -> tuple[msgspec.Raw, ...] | None:
        """The three parts of a protocol 2 body in strict JSON, still encoded."""
        if message.content_type != JSON or not JsonCodec.is_registered():
            return None
        if self._accept is not None and JSON not in self._accept:
            return None
        try:
            parts = _split_body(message.body)
        except ValueError:
            return None
        openings = bytes([memoryview(part)[0] for part in parts])
        return parts if openings in (b"[{{", b"[{n") else None


def runs_at_most_once(task: Any) -> bool:
    """Whether a task has an explicit ``acks_late=False`` and does not ask for crash retries."""
    return task is not None and task.acks_late is False and not task.retry_on_worker_lost


def decode_body(conf: Any, envelope: Envelope) -> Body:
    """Decode the `BODY` header of an envelope. Raises `taskmq.errors.DecodeError`."""
    try:
        content_type, encoding, text = envelope.headers[BODY]
        accept = content_types(conf.accept_content)
        return _body_of(
            serialization.loads(base64.b64decode(text), content_type, encoding, accept=accept)
        )
    except Exception as error:
        raise DecodeError(f"cannot decode the message of job {envelope.id}: {error}") from error


def _body_of(payload: Any) -> Body:
    if isinstance(payload, Mapping):
        args, kwargs, embed = payload.get("args"), payload.get("kwargs"), payload
    elif isinstance(payload, (list, tuple)) and len(payload) == 3:
        args, kwargs, embed = payload
    else:
        raise MalformedMessage("the body is neither [args, kwargs, embed] nor a mapping")
    args, kwargs, embed = args or (), kwargs or {}, embed or {}
    if not isinstance(args, (list, tuple)) or not isinstance(kwargs, Mapping):
        raise MalformedMessage("args must be a list and kwargs a mapping")
    return Body(args, dict(kwargs), {name: embed.get(name) for name in EMBEDDED})


def _protocol_1_headers(payload: Mapping[str, Any], headers: Mapping[str, Any]) -> dict[str, Any]:
    fields = {name: payload[name] for name in payload.keys() - {"args", "kwargs", *EMBEDDED}}
    return {**fields, "group": payload.get("group") or payload.get("taskset"), **headers}


def _metadata(message: BrokerMessage, headers: Mapping[str, Any], embed: msgspec.Raw) -> str:
    """Headers, properties, delivery info and embedded canvas, as a list in kombu's JSON."""
    info, properties = message.delivery_info, message.properties
    if str(properties.get(PROPERTY)).startswith(PREFIX):  # a task sees only Celery's properties
        properties = dict(properties)
        del properties[PROPERTY]
    delivery_info = {
        "exchange": info.get("exchange"),
        "routing_key": info.get("routing_key"),
        "priority": properties.get("priority"),
        "redelivered": bool(info.get("redelivered")),
    }
    fields = [headers, properties, delivery_info]
    distinct = fields[1:] if properties.get("application_headers") is headers else fields
    if (message.is_plain and headers is message.headers) or _is_plain(distinct):
        try:
            return _encode_plain([*fields, embed]).decode()
        except ValueError:  # a lone surrogate
            pass
    text = json.dumps(fields, separators=(",", ":"), default=_tagged_or_repr)
    return f"{text[:-1]},{bytes(embed).decode()}]"


def _tagged_or_repr(value: Any) -> Any:
    """Encode a value as tagged JSON, or as its repr: transports put client objects into
    properties."""
    try:
        return _tagged(value)
    except TypeError:
        return repr(value)


def _is_plain(values: Iterable[Any]) -> bool:
    """Whether every JSON encoder writes these values alike."""
    for value in values:
        kind = type(value)
        if kind in FINITE:
            continue
        if not (kind is list or (kind is dict and STRING.issuperset(map(type, value)))):
            return False
        if not _is_plain(value.values() if kind is dict else value):
            return False
    return True


def timestamp(when: Any) -> float | None:
    """An ISO 8601 time as epoch seconds. Without a zone it is in UTC."""
    if not when:
        return None
    if not isinstance(when, datetime.datetime):
        from dateutil.parser import isoparse  # slow to import, and most messages have no time

        when = isoparse(when)
    aware: datetime.datetime = when if when.tzinfo else when.replace(tzinfo=datetime.timezone.utc)
    return aware.timestamp()

"""Publish repeated plain calls to RabbitMQ from a template; see `plain_calls`.

The pool, the declarations and the retries stay kombu's. Workers have no templates: their publishes
wait for confirms, and may be resumed.
"""

from __future__ import annotations

from collections.abc import Mapping
from struct import Struct
from typing import TYPE_CHECKING, Any

from amqp.basic_message import Message
from amqp.serialization import dumps

from celery import signals
from taskmq_celery.wire.kombu_sockets import is_py_amqp
from taskmq_celery.wire.send_time import stamp

from .message_builder import BuiltMessage
from .message_publishing import wants_task_calls
from .plain_calls import call_headers, delivery_mode_of, encode_body, is_plain
from .republishing import policy_with
from .route import Form
from .templates import Sent, keep_template

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("keep_amqp_template",)

CONTENT_TYPE, CONTENT_ENCODING = "application/json", "utf-8"
PROPERTY_FLAGS = 0xFE08
"""AMQP's properties content type and encoding, headers, delivery mode, priority, correlation id,
reply queue and application id."""
PROPERTIES_HEAD: bytes = dumps("Bss", (PROPERTY_FLAGS, CONTENT_TYPE, CONTENT_ENCODING))
LENGTH = Struct(">I")


def keep_amqp_template(
    app: Celery, name: str, options: Mapping[str, Any], built: BuiltMessage
) -> None:
    """Remember a message that kombu has published, if later calls can be made from it."""
    if app._confirms_publishes or not app.conf.task_publish_retry or not is_plain(app, built):
        return
    if not is_py_amqp(app.pool.connection):
        return
    amqp, queue, ignored = app.amqp, built.routing["queue"], bool(options.get("ignore_result"))
    own_headers = call_headers(amqp, (), {}, options)
    shared = {key: value for key, value in built.message.headers.items() if key not in own_headers}
    encoder = _Encoder(shared, delivery_mode_of(app, queue), built.routing.get("priority") or 0)

    def send(args: Any, kwargs: Any, options: Mapping[str, Any]) -> Sent | None:
        is_observed = signals.task_sent.receivers or not amqp.sends_usual_messages
        if is_observed or app._confirms_publishes or not app.conf.task_publish_retry:
            return None
        task_id, headers = options["task_id"], call_headers(amqp, args, kwargs, options)
        try:
            reply_to = options["reply_to"] or app.thread_oid
            message = encoder.message(encode_body(args, kwargs), headers, task_id, reply_to)
        except Exception:  # kombu's path raises the error that callers expect
            return None
        _publish(app, message, queue, None if ignored else task_id)
        return Sent(task_id, ignored, True)

    keep_template(app, name, options, queue.name, Form.MESSAGE, send)


def _publish(app: Celery, message: Message, queue: Any, awaited_id: str | None) -> None:
    """Raises `kombu.exceptions.OperationalError`."""
    policy = policy_with(app.conf, None)
    with app.producer_or_acquire() as producer:

        def publish() -> None:
            producer.maybe_declare(queue, retry=True, **policy)
            producer.channel.basic_publish(message, exchange="", routing_key=queue.name)

        connection = producer.connection
        if awaited_id is not None and wants_task_calls(backend := app.backend):
            with connection._reraise_as_library_errors():
                backend.on_task_call(producer, awaited_id)
        connection.transport_options.update(policy)  # like kombu: it also limits connecting
        connection.ensure(producer, publish, **policy)()


class _EncodedMessage(Message):  # type: ignore[misc]  # py-amqp has no annotations
    """It has its properties too, for a py-amqp that does not call the method below."""

    encoded_properties: bytes

    def _serialize_properties(self) -> bytes:
        return self.encoded_properties


class _Encoder:
    """Encodes the shared headers once. py-amqp spends a quarter of a publish on them."""

    def __init__(self, shared: Mapping[str, Any], delivery_mode: int, priority: int) -> None:
        self._shared, self._delivery_mode, self._priority = shared, delivery_mode, priority
        self._shared_fields = b"".join([_field(name, value) for name, value in shared.items()])

    def message(
        self, body: bytes, headers: Mapping[str, Any], task_id: str, reply_to: str
    ) -> Message:
        app_id = stamp()
        message = _EncodedMessage(
            body,
            content_type=CONTENT_TYPE,
            content_encoding=CONTENT_ENCODING,
            application_headers={**self._shared, **headers},
            delivery_mode=self._delivery_mode,
            priority=self._priority,
            correlation_id=task_id,
            reply_to=reply_to,
            app_id=app_id,
        )
        table = b"".join([self._shared_fields, *map(_field, headers, headers.values())])
        message.encoded_properties = b"".join(
            (
                PROPERTIES_HEAD,
                LENGTH.pack(len(table)),
                table,
                bytes((self._delivery_mode, self._priority)),
                _short_string(task_id),
                _short_string(reply_to),
                _short_string(app_id),
            )
        )
        return message


def _field(name: str, value: Any) -> bytes:
    """One entry of an AMQP field table."""
    if value is None:
        return _short_string(name) + b"V"
    if type(value) is str:
        data = value.encode("utf-8", "surrogatepass")
        return b"%bS%b%b" % (_short_string(name), LENGTH.pack(len(data)), data)
    table: bytes = dumps("F", ({name: value},))
    return table[LENGTH.size :]


def _short_string(text: str) -> bytes:
    data = text.encode()
    return b"%c%b" % (len(data), data)

"""Publish repeated plain calls to RabbitMQ from a template; see `templates`.

The pool, the declarations and the retries stay kombu's. Workers have no templates: their publishes
may be resumed.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from amqp.basic_message import Message

from celery import signals
from taskmq.base.threads.group_commit import MAX_IN_FLIGHT, MAX_REQUEST_BYTES, GroupCommit, own_copy
from taskmq_celery.wire.amqp_confirms import TIMEOUT, Batch, ConfirmTimeout
from taskmq_celery.wire.amqp_messages import MessageTemplate
from taskmq_celery.wire.kombu_sockets import is_py_amqp
from taskmq_celery.wire.send_time import stamp

from .message_builder import BuiltMessage
from .message_publishing import as_operational_error, wants_task_calls
from .republishing import policy_with
from .route import Form
from .templates import Sent, call_headers, delivery_mode_of, encode_body, keep_template

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("keep_amqp_template",)


class _Publish(NamedTuple):
    message: Message
    queue: Any


def keep_amqp_template(
    app: Celery, name: str, options: Mapping[str, Any], built: BuiltMessage
) -> None:
    """Remember a plain message that kombu has published, if later calls can be made from it."""
    if app._confirms_publishes or not app.conf.task_publish_retry:
        return
    if not is_py_amqp(app.pool.connection):
        return
    amqp, queue, ignored = app.amqp, built.routing["queue"], bool(options.get("ignore_result"))
    own_headers = call_headers(amqp, (), {}, options)
    shared = {key: value for key, value in built.message.headers.items() if key not in own_headers}
    template = MessageTemplate(
        shared, delivery_mode_of(app, queue), built.routing.get("priority") or 0
    )
    if (groups := app._amqp_groups) is None:
        groups = app._amqp_groups = GroupCommit(MAX_IN_FLIGHT, 2 * TIMEOUT)

    def send(args: Any, kwargs: Any, options: Mapping[str, Any]) -> Sent | None:
        is_observed = signals.task_sent.receivers or not amqp.sends_usual_messages
        if is_observed or app._confirms_publishes or not app.conf.task_publish_retry:
            return None
        task_id, headers = options["task_id"], call_headers(amqp, args, kwargs, options)
        reply_to = options["reply_to"] or app.thread_oid
        try:
            message = template.message(
                encode_body(args, kwargs), headers, task_id, reply_to, stamp()
            )
        except Exception:  # kombu's path raises the error that callers expect
            return None
        if not ignored and wants_task_calls(backend := app.backend):
            with app.producer_or_acquire() as producer, as_operational_error(producer.connection):
                backend.on_task_call(producer, task_id)
        _publish(app, groups, _Publish(message, queue))
        return Sent(task_id, ignored, True)

    keep_template(app, name, options, queue.name, Form.MESSAGE, send)


def _publish(app: Celery, groups: GroupCommit[_Publish, bool], publish: _Publish) -> None:
    """Concurrent calls share one wait. Raises `kombu.exceptions.OperationalError`."""
    with groups as is_alone:
        if (
            not is_alone
            and _may_join(app, publish)
            and groups.join(publish, partial(_publish_group, app))
        ):
            return
        with app.producer_or_acquire() as producer:
            _send(producer, policy_with(app.conf, None), publish)


def _may_join(app: Celery, publish: _Publish) -> bool:
    has_own_wait = app._held_producer() or app.conf.broker_pool_acquire_timeout is not None
    return not has_own_wait and len(publish.message.body) <= MAX_REQUEST_BYTES


def _publish_group(app: Celery, publishes: Sequence[_Publish]) -> list[bool | Exception | None]:
    """Make one attempt. Each caller retries its own message, so a full queue delays no other."""
    policy, sent = policy_with(app.conf, {"max_retries": 0}), 0
    ids = [each.message.properties["correlation_id"] for each in publishes]
    with app.producer_or_acquire() as producer:
        producer.connection.transport_options.update(policy)
        batch = Batch(producer)
        try:
            # A refused declaration closes the channel, with the confirms of earlier messages.
            for queue in {each.queue.name: each.queue for each in publishes}.values():
                producer.maybe_declare(queue, retry=True, **policy)
            with batch.collecting(policy):
                for each in publishes:
                    _send(producer, policy, each)
                    sent += 1
        except Exception as error:
            lacking = {*batch.unconfirmed_ids(), *ids[sent:]}
            if isinstance(error.__cause__, producer.connection.recoverable_connection_errors):
                producer.connection.collect()  # kombu closes the socket only before a retry
            may_retry = policy_with(app.conf, None).get("max_retries") != 0
            if isinstance(error, ConfirmTimeout) or (sent and not may_retry):
                return [own_copy(error) if task_id in lacking else True for task_id in ids]
            return [None if task_id in lacking else True for task_id in ids]
    return [True] * len(publishes)


def _send(producer: Any, policy: Mapping[str, Any], publish: _Publish) -> None:
    message, queue = publish

    def attempt() -> None:
        producer.maybe_declare(queue, retry=True, **policy)
        producer.channel.basic_publish(message, exchange="", routing_key=queue.name)

    producer.connection.transport_options.update(policy)  # like kombu: it also limits connecting
    producer.connection.ensure(producer, attempt, **policy)()

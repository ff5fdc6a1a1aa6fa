"""The private names of kombu that we use.

A ``can_`` function guards a feature that Celery does not have. If a name is missing, it warns once
and returns False, and the caller does without the feature. The other functions raise `ConfigError`,
which names the version to install.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any

from kombu import serialization
from kombu.utils import json

from taskmq.base.imports import Library

KOMBU = Library("kombu", "kombu==5.7.0")


def _supports(feature: str, transport: str, **needs: tuple[str, ...]) -> bool:
    """``needs`` has the attributes of each class of the transport's module."""
    module = import_module(f"kombu.transport.{transport}")
    pairs = ((getattr(module, kind, None), name) for kind in needs for name in needs[kind])
    return KOMBU.supports(feature, *pairs)


def can_follow_failovers() -> bool:
    return _supports(
        "The check for a Redis primary that has become a replica",
        "redis",
        Channel=("_get_pool", "_put_fanout"),
        MultiChannelPoller=("_register_BRPOP", "_register_LISTEN", "_unregister", "_chan_to_sock"),
    )


def can_choose_redis_client() -> bool:
    return _supports("Using redis-py below 6.1", "redis", Channel=("_get_client",))


def can_push_once() -> bool:
    return _supports(
        "Protection against duplicates when a publish to Redis is repeated",
        "redis",
        Channel=("_put", "_q_for_pri", "_get_message_priority", "_consumers"),
    )


def can_choose_protocol() -> bool:
    return _supports(
        "The option protocol of kombu's connections", "redis", Channel=("_connparams",)
    )


def can_bind_without_lua() -> bool:
    return _supports(
        "Remote control on a Redis without Lua", "redis", Channel=("_queue_bind", "_expires")
    )


def can_hide_unfinished_files() -> bool:
    return _supports("Atomic writing of messages on filesystem://", "filesystem", Channel=("_put",))


def can_show_memory_queues() -> bool:
    return _supports(
        "Reading the tasks of memory:// through kombu",
        "memory",
        Channel=("_get", "_has_queue", "_purge", "_put", "_size"),
    )


def parameter_setter(connection: Any) -> Any:
    """The method through which a connection takes its first URL, and each failover URL."""
    return KOMBU.get(connection, "_init_params")


def encoders(registry: Any) -> Any:
    """A serializer registry's content type, encoding and encoder for each name."""
    return KOMBU.get(registry, "_encoders")


def has_default_json() -> bool:
    """Whether kombu is known to read and write JSON with its own functions."""
    registry: Any = serialization.registry
    try:  # called for each message
        entry, decoder = registry._encoders.get("json"), registry._decoders.get("application/json")
    except AttributeError:
        KOMBU.supports("The fast path for JSON", (registry, "_encoders"), (registry, "_decoders"))
        return False
    return getattr(entry, "encoder", None) is json.dumps and decoder is json.loads


def set_default_serializer(registry: Any, name: str) -> None:
    KOMBU.get(registry, "_set_default_serializer")(name)


def broadcast(mailbox: Any, *args: Any, **options: Any) -> Any:
    """Send a control command. No public method takes both a limit and a destination or pattern."""
    return KOMBU.get(mailbox, "_broadcast")(*args, **options)


def open_amqp_socket(connection: Any) -> Any:
    """The socket under a connection, or None. kombu's and py-amqp's public attributes connect."""
    return getattr(getattr(vars(connection).get("_connection"), "_transport", None), "sock", None)


def own_channel(connection: Any) -> Any:
    """Open a channel that is isolated from the process's other channels.

    On Pub/Sub, closing any channel would delete the fanout subscriptions of all channels.
    """
    channel = connection.channel()
    if connection.transport.driver_type == "gcpubsub" and KOMBU.supports(
        "Isolation of Pub/Sub channels", (channel, "_tmp_subscriptions")
    ):
        channel._tmp_subscriptions = set()
    return channel


def require_channel_hooks(base: type) -> None:
    """Check the methods that a virtual channel overrides. kombu would never call a renamed one."""
    for name in ("_delete", "_get", "_new_queue", "_purge", "_put", "_size"):
        KOMBU.get(base, name)


def deliver_callback(transport: Any) -> Any:
    """A virtual transport's function that passes a message to its queue's consumer."""
    return KOMBU.get(transport, "_deliver")


def wrap_deliveries(transport: Any, call: Callable[..., object]) -> None:
    """Make a virtual transport pass on each message through ``call(function, *args)``."""
    transport._deliver = partial(call, KOMBU.get(type(transport), "_deliver"), transport)


def consumed_queues(transport: Any) -> Any:
    return KOMBU.get(transport, "_callbacks")


def queue_of_consumer(channel: Any, consumer_tag: str) -> Any:
    return KOMBU.get(channel, "_tag_to_queue").get(consumer_tag)


def take_message(channel: Any, queue: str) -> Any:
    """Remove a message and return it undecoded. Raises `queue.Empty`."""
    return KOMBU.get(channel, "_get")(queue)


def has_queue(channel: Any, queue: str) -> bool:
    return bool(KOMBU.get(channel, "_has_queue")(queue))


def queue_size(channel: Any, queue: str) -> int:
    return int(KOMBU.get(channel, "_size")(queue) or 0)


def known_queues(channel: Any) -> Any:
    """The URLs of an SQS channel's queues, or the descriptors of a Pub/Sub channel's, by name."""
    return KOMBU.get(channel, "_queue_cache")


def kafka_consumer(channel: Any, queue: str) -> Any:
    return KOMBU.get(channel, "_get_consumer")(queue)


def kafka_producer(channel: Any, queue: str) -> Any:
    return KOMBU.get(channel, "_get_producer")(queue)


def pgmq_messages(channel: Any, queue: str, limit: int) -> Any:
    return KOMBU.get(channel, "_receive_messages")(queue, limit)


def service_bus_receiver(channel: Any, entity: str) -> Any:
    return KOMBU.get(channel, "_get_asb_receiver")(entity).receiver

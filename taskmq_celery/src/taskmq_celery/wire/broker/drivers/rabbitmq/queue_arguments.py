"""What the declaration of a kombu queue says about it. A client cannot see policies."""

from __future__ import annotations

from typing import Any

from taskmq_celery.wire.broker.fetched import Fetched

__all__ = [
    "argument",
    "can_requeue",
    "drops_oldest",
    "drops_returned",
    "has_single_consumer",
    "limits_requeues",
    "needs_consumer",
]

KOMBU_OPTIONS = ("expires", "message_ttl", "max_length", "max_length_bytes")


def argument(queue: Any, name: str) -> Any:
    """The value of a queue argument, or of the kombu option that sets it; ``None`` if unset."""
    option = name.removeprefix("x-").replace("-", "_")
    default = vars(queue).get(option) if option in KOMBU_OPTIONS else None
    return (queue.queue_arguments or {}).get(name, default)


def has_single_consumer(queue: Any) -> bool:
    return bool(argument(queue, "x-single-active-consumer"))


def needs_consumer(queue: Any) -> bool:
    """Whether pausing would delete the queue, or would make another worker the active one."""
    return bool(queue.auto_delete or argument(queue, "x-expires") or has_single_consumer(queue))


def drops_oldest(queue: Any) -> bool:
    """Whether too many requeued messages would push each other out."""
    is_bounded = argument(queue, "x-max-length") or argument(queue, "x-max-length-bytes")
    return bool(is_bounded) and "reject-publish" not in str(argument(queue, "x-overflow"))


def drops_returned(queue: Any) -> bool:
    """Whether the queue drops each requeued message. That includes one that is on its way to a
    consumer when that is cancelled."""
    return bool(argument(queue, "x-delivery-limit") == 0)


def limits_requeues(queue: Any) -> bool:
    """Whether the queue may drop a requeued message for its age or its deliveries."""
    return any(argument(queue, name) is not None for name in ("x-message-ttl", "x-delivery-limit"))


def can_requeue(queue: Any, fetched: Fetched) -> bool:
    """A message that a quorum queue has delivered before may be near a policy's delivery limit."""
    return not (limits_requeues(queue) or fetched.message.headers.get("x-delivery-count"))

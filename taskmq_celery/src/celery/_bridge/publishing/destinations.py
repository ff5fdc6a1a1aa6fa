"""Resolve exchanges and routing keys for native jobs, which go to exactly one queue."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from kombu.common import Broadcast

from celery.exceptions import ImproperlyConfigured
from celery.utils.nodenames import worker_direct
from taskmq_celery.wire.mode import is_in_process

__all__ = ("destination",)


def destination(amqp: Any, options: Mapping[str, Any]) -> tuple[str, str, str]:
    """The queue's name, and the exchange and routing key that signals and requests show.

    Raises `ImproperlyConfigured` where a broker would deliver to several queues, or to none.
    """
    queue, exchange, key = (options.get(name) for name in ("queue", "exchange", "routing_key"))
    exchange = getattr(exchange, "name", exchange)
    if isinstance(queue, str):
        return queue, "", key or queue
    if exchange and (key or queue is None):
        queue = _only_queue(amqp, exchange, key, queue)
    elif queue is None and key:
        bound = [each for each in amqp.queues.values() if _is_bound(each, None, key)]
        queue = bound[0] if bound else amqp.queues[key]
    else:
        queue = queue or amqp.default_queue
        if queue.exchange is not None and queue.exchange.type != "direct":
            queue = _only_queue(amqp, queue.exchange.name, key or queue.routing_key, queue)
    if queue.exchange is None or queue.exchange.type == "direct":
        return queue.name, "", key or queue.name
    return queue.name, queue.exchange.name, key or queue.routing_key or queue.name


def _only_queue(amqp: Any, exchange: str, key: str | None, named: Any) -> Any:
    if key and exchange == worker_direct(key).exchange.name:
        return worker_direct(key)
    bound = [each for each in amqp.queues.values() if _is_bound(each, exchange, key)]
    bound = bound or ([named] if named else [])
    if len(bound) == 1 and not isinstance(bound[0], Broadcast):
        return bound[0]
    if is_in_process(amqp.app.conf):  # tests, with one worker
        return named or (bound[0] if bound else amqp.default_queue)
    reached = ", ".join("every worker" if isinstance(q, Broadcast) else q.name for q in bound)
    raise ImproperlyConfigured(
        f"exchange {exchange!r} with routing key {key!r} reaches {reached or 'no queue'} in "
        "task_queues, but a native job goes to exactly one queue: pass queue=, or use a Redis or "
        "RabbitMQ broker with taskmq_wire='celery'"
    )


def _is_bound(queue: Any, exchange: str | None, key: str | None) -> bool:
    return any(
        exchange in (None, binding.exchange.name) and _matches(binding, key)
        for binding in queue.bindings or [queue]
    )


def _matches(binding: Any, key: str | None) -> bool:
    if key in (None, binding.routing_key) or binding.exchange.type == "fanout":
        return True
    if binding.exchange.type != "topic":
        return False
    wildcards = {"*": r"\.[^.]*", "#": r"(\.[^.]*)*"}
    words = binding.routing_key.split(".")
    pattern = "".join(wildcards.get(word) or re.escape(f".{word}") for word in words)
    return re.fullmatch(pattern, f".{key}") is not None

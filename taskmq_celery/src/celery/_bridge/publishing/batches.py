"""Let the messages of a canvas share one wait for Redis's replicas or RabbitMQ's confirms."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import TYPE_CHECKING, Any

from celery._bridge.app.connections import AMQP_TRANSPORTS, REDIS_TRANSPORTS
from taskmq_celery.wire.mode import first_url

from .republishing import count_as_unpublished, policy_with

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("as_one_batch",)


def as_one_batch(app: Celery, options: Mapping[str, Any]) -> AbstractContextManager[None]:
    """The messages of this block are safe when it ends. ``options`` are those of the call."""
    scheme = first_url(app.conf.broker_write_url).partition("://")[0]
    if scheme.startswith(REDIS_TRANSPORTS):
        from taskmq_celery.wire.redis.replicated_pushes import waiting_once  # needs redis-py

        return waiting_once(count_as_unpublished)
    is_amqp = (scheme or None) in AMQP_TRANSPORTS
    return _confirmed_together(app, options) if is_amqp else nullcontext()


@contextmanager
def _confirmed_together(app: Celery, options: Mapping[str, Any]) -> Iterator[None]:
    from taskmq_celery.wire.amqp_confirms import Batch  # slow to import

    policy = policy_with(app.conf, options.get("retry_policy"))
    if not options.get("retry", app.conf.task_publish_retry):
        policy["max_retries"] = 0
    with app._holding_producer(options.get("producer")) as producer:
        batch = Batch(producer)
        try:
            with batch.collecting(policy):
                yield
        except BaseException:
            count_as_unpublished(batch.unconfirmed_ids())
            raise

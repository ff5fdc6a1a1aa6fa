"""The bootstep that starts consuming tasks."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, cast

from celery import bootsteps
from celery._bridge.engine import engine_for
from celery.worker.reconnecting import stop_if_out_of_retries
from taskmq_celery.wire.mode import broker_of

from .broker_link import BrokerLink
from .mingle import Mingle

if TYPE_CHECKING:
    from taskmq_celery.wire.broker.combined import BrokerTransport
    from taskmq_celery.wire.redis.transport import RedisWire

__all__ = ("Tasks",)

STORE_START_TIMEOUT = 2.0


class Tasks(bootsteps.StartStopStep):
    """Starts consuming from a kombu broker, and sets up each task's strategy."""

    requires = (Mingle,)

    def __init__(self, c: Any, **kwargs: Any) -> None:
        super().__init__(c, **kwargs)
        c.strategies = c.Strategies()
        c._is_receiving = lambda: False  # for the readiness probe
        if not broker_of(c.app.conf).can_hold_store:
            c.app._confirm_publishes()

    def start(self, c: Any) -> None:
        """Returns when the queues are declared and consumed, or the worker stops."""
        c.update_strategies()
        broker = broker_of(c.app.conf)
        if not broker.has_kombu_consumer:
            c._is_receiving = lambda: True  # the engine notices an outage by itself
        if not broker.has_celery_queues or getattr(c.controller, "runs", False) is not True:
            return
        if broker.has_lua_intake:
            wire = cast("RedisWire", engine_for(c.app).transport)
            wire.intake.on_outage = partial(stop_if_out_of_retries, c)
            wire.limit_prefetch(
                lambda: int(c.controller.concurrency), c.controller.chosen_multiplier()
            )
            c.controller.on_queues_changed = wire.cancelled.update
            return
        transport = cast("BrokerTransport", engine_for(c.app).transport)
        consumer = transport.queues.consume(c.hostname, BrokerLink(c))
        c._queue_consumer, c._is_receiving = consumer, lambda: consumer.is_receiving
        # A job store delivers without the broker, so its worker does not wait for long.
        consumer.started.wait(STORE_START_TIMEOUT if transport.chosen else None)

    def stop(self, c: Any) -> None:
        """Stop handling task messages."""
        c.strategies.clear()

    shutdown = stop

    def info(self, c: Any) -> dict[str, Any]:
        """The maximum number of tasks that the worker holds, including running ones."""
        return {"prefetch_count": c.max_prefetch_count}

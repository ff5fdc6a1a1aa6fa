"""Open the job store beside a broker."""

from __future__ import annotations

import dataclasses
from functools import partial
from typing import Any

from taskmq import Transport
from taskmq.base.clock import SystemClock
from taskmq.base.idle_calls import IdleGate
from taskmq.plugins import open_transport
from taskmq.transports.amqp.options import parse
from taskmq_celery.celery_app import CeleryApp
from taskmq_celery.configuration.broker_urls import BROKERS, broker_url
from taskmq_celery.wire.mode import broker_of, first_url, named_store
from taskmq_celery.wire.polling import idle_interval

from .optional_store import OptionalStore
from .transport import QueueTransport

__all__ = ["chosen_store", "store_in_broker"]


def chosen_store(app: CeleryApp) -> Transport | None:
    """The store that the settings name, for a broker that cannot hold one."""
    conf = app.conf
    if broker_of(conf).can_hold_store or (url := named_store(conf)) is None:
        return None
    if first_url(conf.broker_write_url).partition(":")[0] in BROKERS:
        return _with_notices(app, url)
    return open_transport(url, clock=SystemClock())


def store_in_broker(app: CeleryApp, queues: QueueTransport) -> OptionalStore | None:
    """The store in a Redis broker without Lua. It exists once a native job has been sent."""
    if not broker_of(app.conf).can_hold_store:
        return None
    from taskmq_celery.wire.redis import native_store  # needs redis-py

    return OptionalStore(
        first_url(app.conf.broker_read_url),
        partial(native_store.store_exists, app),
        partial(native_store.open_store, app),
        IdleGate(idle_interval(app.conf), queues.store_signals),
    )


def _with_notices(app: CeleryApp, state: str) -> Transport:
    from taskmq.transports.amqp.transport import AmqpTransport  # most producers never need it

    conf = app.conf

    def connect(url: str, *, ssl: Any, **settings: Any) -> Any:
        # The notices' publisher awaits its confirms itself.
        settings["transport_options"] = {**settings["transport_options"], "confirm_publish": False}
        return app.connection_for_write(url, ssl=conf.broker_use_ssl or ssl, **settings)

    options = parse(broker_url(conf.broker_write_url, {"state": state}))
    store = open_transport(options.state, clock=SystemClock())
    return AmqpTransport(dataclasses.replace(options, connect=connect), store, SystemClock())

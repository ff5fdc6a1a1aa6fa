"""Monitoring events, sent as messages on the exchange ``celeryev``.

`EventDispatcher` sends them, `EventReceiver` receives them, and `celery.events.state.State` builds
the cluster's state from them. All three use Celery's format, so Celery's monitors can watch these
workers, and these classes can watch Celery's workers.
"""

from __future__ import annotations

from .dispatcher import EventDispatcher
from .event import Event, event_exchange, get_exchange, group_from
from .receiver import EventReceiver

__all__ = (
    "Event",
    "EventDispatcher",
    "EventReceiver",
    "event_exchange",
    "get_exchange",
    "group_from",
)

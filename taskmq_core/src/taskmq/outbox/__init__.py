"""Transactional enqueue for a store outside the application's database (``Config.outbox``)."""

from .backlog import OutboxStatus
from .outbox import Outbox
from .relay import Relay
from .view import StoreWithOutbox

__all__ = ["Outbox", "OutboxStatus", "Relay", "StoreWithOutbox"]

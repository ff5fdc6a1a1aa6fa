"""Transactional enqueue for a store outside the application's database."""

from .backlog import OutboxStatus
from .outbox import Outbox, open_outbox
from .relay import Relays
from .view import StoreWithOutbox

__all__ = ["Outbox", "OutboxStatus", "Relays", "StoreWithOutbox", "open_outbox"]

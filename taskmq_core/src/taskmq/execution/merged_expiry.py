"""The expiry of a unique job, which merged calls extend in the store but not in its envelope."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from taskmq.envelope import Envelope
from taskmq.errors import TransportError

if TYPE_CHECKING:
    from taskmq.app import App

__all__ = ["with_stored_expiry"]


def with_stored_expiry(app: App, envelope: Envelope) -> Envelope:
    """The envelope with the store's expiry. If that cannot be read the job runs, because the store
    has just delivered it."""
    if envelope.expires_at is None:
        return envelope
    try:
        record = None if app.capabilities is None else app.transport.get([envelope.id])[0]
    except TransportError:
        record = None
    return replace(envelope, expires_at=None if record is None else record.expires_at)

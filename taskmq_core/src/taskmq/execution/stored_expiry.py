"""Ask the store for a job's expiry where its envelope cannot be trusted.

Merged calls extend a unique job's expiry in the store, but not in its envelope. And an envelope
has the producer's instants, which mean nothing to a worker whose clock differs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from taskmq.errors import TransportError
from taskmq.jobs.envelope import Envelope

if TYPE_CHECKING:
    from taskmq.client.runtime import Runtime

__all__ = ["with_stored_expiry"]

MAX_AHEAD = 0.05
"""Seconds by which a job may seem to come from the future, between synchronized hosts."""


def with_stored_expiry(runtime: Runtime, envelope: Envelope) -> Envelope:
    """The envelope with the store's expiry, by this host's clock. If that cannot be read, a unique
    job has none, because the store has just delivered it."""
    if envelope.unique is None and _is_trusted(envelope, runtime.clock.now()):
        return envelope
    try:
        record = None if runtime.capabilities is None else runtime.transport.get([envelope.id])[0]
    except TransportError:
        record = None
    if record is None:
        return envelope if envelope.unique is None else replace(envelope, expires_at=None)
    return replace(envelope, expires_at=record.expires_at)


def _is_trusted(envelope: Envelope, now: float) -> bool:
    """The store knows nothing of the expiry in a broker's message."""
    if envelope.expires_at is None or envelope.sent_at is not None:
        return True
    return envelope.enqueued_at - MAX_AHEAD <= now < envelope.expires_at

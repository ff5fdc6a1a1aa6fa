"""Fetch offloaded arguments and results for display."""

from __future__ import annotations

from taskmq import App, ConfigError
from taskmq.codec import Payload
from taskmq.codec.payload_references import OFFLOADED
from taskmq.errors import MessageError, TransportError
from taskmq.jobs.envelope import Envelope

__all__ = ["shown_envelope", "shown_result"]


def shown_envelope(app: App, envelope: Envelope) -> tuple[Envelope, str]:
    """The envelope with any offloaded arguments loaded, and a note on where they are stored."""
    if envelope.codec != OFFLOADED:
        return envelope, ""
    where = bytes(envelope.args).decode(errors="backslashreplace")
    try:
        return app._runtime.fetch(envelope), f"in the payload store: {where}"
    except (MessageError, TransportError, ConfigError) as error:
        return envelope, f"in the payload store: {where}; {error}"


def shown_result(app: App, payload: Payload) -> Payload:
    """The result, loaded from the payload store if offloaded; its reference if that fails."""
    if payload.codec != OFFLOADED or app._runtime.offload is None:
        return payload
    try:
        return app._runtime.offload.fetch_result(payload)
    except (MessageError, TransportError, ConfigError):
        return payload

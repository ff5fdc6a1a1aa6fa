"""Helpers for transports that wrap another one."""

from __future__ import annotations

from typing import Any

import msgspec
from msgspec.structs import replace

from taskmq.envelope import Envelope
from taskmq.model.forwarding import ForwardingTransport
from taskmq.transport import Delivery

__all__ = ["ForwardingTransport", "with_fields"]


def with_fields(delivery: Delivery, envelope: Envelope, **fields: Any) -> Delivery:
    """A delivery to pass on with a changed envelope. The stored job stays as it is."""
    return replace(delivery, envelope=msgspec.json.encode(replace(envelope, **fields)))

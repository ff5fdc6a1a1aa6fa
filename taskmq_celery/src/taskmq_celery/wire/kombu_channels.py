"""Open a kombu channel that is isolated from the process's other channels."""

from __future__ import annotations

from typing import Any

__all__ = ["own_channel"]


def own_channel(connection: Any) -> Any:
    """On Pub/Sub, closing any channel deletes the fanout subscriptions of all channels."""
    channel = connection.channel()
    if connection.transport.driver_type == "gcpubsub":
        channel._tmp_subscriptions = set()
    return channel

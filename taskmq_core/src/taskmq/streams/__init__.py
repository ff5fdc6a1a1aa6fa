"""Consume and publish Redis Streams from the workers that run an app's tasks."""

from taskmq.transport.stream_stats import StreamStats

from .api import Streams
from .entries import Entry, current_entry

__all__ = ["Entry", "StreamStats", "Streams", "current_entry"]

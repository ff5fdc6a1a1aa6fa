"""The keys of the lists that other programs push messages to."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from taskmq.transports.redis.server import Server

__all__ = ["Lists", "Watch"]


class Watch(NamedTuple):
    """What a `ListWatcher` watches, and how often it may ask the server."""

    keys: Sequence[str]
    """The lists, if any. The first is the one that most messages go to."""
    channels: Sequence[str]
    check_interval: float
    """Seconds of silence after which the lists are read again. That detects a dead connection."""
    poll_interval: float | None = None
    """Seconds between two polls without tracking; ``None`` for the defaults."""
    has_several_queues: bool = False
    placeholder_tag: bytes | None = None


class Lists(msgspec.Struct, kw_only=True):
    """Where messages wait: one list per queue and priority step, ``prefix + queue + suffix``."""

    prefix: str
    steps: Sequence[int]
    """Ascending; the first is the most urgent. A job's priority is its step, negated."""
    suffixes: Sequence[str]
    keys: dict[str, str] = {}
    """Replaces ``prefix + queue`` for some queues."""
    in_order: bool
    """Whether a queue is emptied before the next one; otherwise queues take turns."""
    counts_steps: bool
    """Whether workflow steps push placeholders, all of which contain ``placeholder_tag``."""
    placeholder: str
    """The placeholder for work that is not ready."""
    job_placeholder: Sequence[str]
    """The four texts around a job's task, id and queue, in a placeholder that names it."""
    placeholder_tag: str
    unacked: str | None
    """The key of the hash that shows the jobs that workers have taken; see unacked.lua."""
    result_ttl: float

    def of(self, queue: str) -> dict[int, str]:
        """The keys of a queue's lists, by step."""
        base = self.keys.get(queue) or self.prefix + queue
        return {step: base + end for step, end in zip(self.steps, self.suffixes, strict=True)}

    def watch(
        self,
        server: Server,
        queues: Sequence[str],
        check_interval: float,
        poll_interval: float | None,
    ) -> Watch:
        """The lists of these queues, and the channels that announce their stored jobs."""
        keys = [key for queue in queues for key in self.of(queue).values()]
        channels = [server.name(f"queue:{queue}") for queue in queues]
        tag = self.placeholder_tag.encode()
        return Watch(keys, channels, check_interval, poll_interval, len(queues) > 1, tag)

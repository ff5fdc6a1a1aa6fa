"""Bound the memory that Redis spends on the dead letters of Celery tasks that raised."""

from __future__ import annotations

from collections.abc import Container, Sequence

import msgspec
from msgspec.structs import replace

from taskmq.base.units import parse_size
from taskmq.errors import ConfigError, MessageError
from taskmq.jobs.envelope import load, without_arguments
from taskmq.transport import Delivery
from taskmq.transports.redis.lists.inbound import Budgeted
from taskmq_celery.message import BODY

__all__ = ["budgeted_failures", "dead_letter_bytes"]

DEFAULT_BYTES = 4 << 20
LARGEST_SHARE = 128
"""A dead letter keeps its arguments if this many like it would fit the budget."""


def dead_letter_bytes(setting: object) -> int | None:
    """The value of ``taskmq_dead_letter_bytes``; ``None`` for no limit. Raises `ConfigError`."""
    if setting is None:
        return DEFAULT_BYTES
    if setting == "all":
        return None
    try:
        size = parse_size(setting) if isinstance(setting, str) else setting
    except ValueError:
        size = None
    if type(size) is not int or size < 1:
        raise ConfigError(
            f"taskmq_dead_letter_bytes must be a size such as '64M', or 'all', got {setting!r}"
        )
    return size


def budgeted_failures(
    failed: Sequence[Delivery], tasks: Container[str], budget: int
) -> Budgeted | None:
    """The failed deliveries of these tasks, if there are any."""
    envelopes: dict[str, bytes | None] = {}
    for delivery in failed:
        try:
            envelope = load(delivery.envelope)
        except MessageError:
            continue
        if envelope.task not in tasks:
            continue
        envelopes[delivery.job_id] = None
        if len(delivery.envelope) * LARGEST_SHARE > budget:
            headers = {name: value for name, value in envelope.headers.items() if name != BODY}
            smaller = replace(without_arguments(envelope), headers=headers)
            envelopes[delivery.job_id] = msgspec.json.encode(smaller)
    return Budgeted(budget, envelopes) if envelopes else None

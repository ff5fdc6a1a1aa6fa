"""Refuse a batch that would block the server for too long."""

from __future__ import annotations

from collections.abc import Sequence

from taskmq.envelope import Sealed
from taskmq.errors import TransportError

__all__ = ["check_batch_size"]


def check_batch_size(batch: Sequence[Sealed], limit: int) -> None:
    """Raise `TransportError` if the jobs and their dependencies together exceed ``limit``.

    One script stores a batch, all or nothing, and Redis serves no other client meanwhile.
    """
    dependencies = sum([len(after) for each in batch if (after := each.envelope.after)])
    if len(batch) + dependencies > limit:
        raise TransportError(
            f"a batch of {len(batch):,} jobs with {dependencies:,} dependencies, starting with "
            f"{batch[0].envelope.task}, would block Redis for all its clients: the limit is "
            f"{limit:,} jobs and dependencies together. Nothing was stored. Submit smaller "
            "batches, or raise max_batch and timeout in the URL (Celery apps: max_batch and "
            "socket_timeout in broker_transport_options)"
        )

"""Warn of, or refuse, a batch that blocks the server for seconds."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from taskmq.errors import TransportError
from taskmq.jobs.envelope import Sealed

__all__ = ["check_batch_size"]

logger = logging.getLogger("taskmq.redis")

WARN_ABOVE = 120_000


def check_batch_size(batch: Sequence[Sealed], limit: int | None) -> None:
    """Raise `TransportError` if the jobs and their dependencies together exceed ``limit``. Without
    a limit, log a warning for a very large batch.

    One script stores a batch, all or nothing, and Redis serves no other client meanwhile.
    """
    dependencies = sum([len(after) for each in batch if (after := each.envelope.after)])
    if len(batch) + dependencies <= (limit or WARN_ABOVE):
        return
    described = (
        f"a batch of {len(batch):,} jobs with {dependencies:,} dependencies, starting with "
        f"{batch[0].envelope.task},"
    )
    if limit is None:
        logger.warning("%s blocks Redis for seconds: submit smaller batches", described)
        return
    raise TransportError(
        f"{described} would block Redis for all its clients: the limit is {limit:,} jobs and "
        "dependencies together. Nothing was stored. Submit smaller batches, or raise max_batch"
    )

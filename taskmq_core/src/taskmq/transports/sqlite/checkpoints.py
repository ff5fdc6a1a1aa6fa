"""`taskmq.transport.Checkpoints` in SQLite."""

from __future__ import annotations

from collections.abc import Mapping
from sqlite3 import Connection

from taskmq.jobs.documents import JOB_REVISION, job_kind
from taskmq.transport import Delivery, LeaseStatus

from .statements import CHECKPOINTS as SQL
from .statements import DOCUMENTS
from .terminal_states import LEASE_STATUSES

__all__ = ["checkpoint", "create", "wake"]


def checkpoint(
    connection: Connection, delivery: Delivery, changes: Mapping[str, bytes | None]
) -> LeaseStatus:
    """See `taskmq.transport.Checkpoints.checkpoint`."""
    row = connection.execute(SQL["holder"], (delivery.job_id, delivery.token)).fetchone()
    if row is None:
        return LeaseStatus.LOST
    seq, cancel_requested, needs_reset = row
    if needs_reset:
        connection.execute(SQL["record_progress"], (seq,))
    connection.execute(SQL["delete_with_job"])
    kind = job_kind(delivery.job_id)
    for name, data in changes.items():
        if data is None:
            connection.execute(DOCUMENTS["delete"], (kind, name, JOB_REVISION))
        else:
            connection.execute(SQL["put"], (kind, name, data, JOB_REVISION))
    return LEASE_STATUSES[int(cancel_requested)]


def create(connection: Connection, job_id: str, name: str, data: bytes) -> bool:
    """See `taskmq.transport.TransactionalCheckpoints.checkpoint_within`."""
    connection.execute(SQL["delete_with_job"])
    row = (job_kind(job_id), name, data, JOB_REVISION)
    return connection.execute(DOCUMENTS["create"], row).rowcount == 1


def wake(
    connection: Connection, job_id: str, documents: Mapping[str, bytes], any_delay: bool, now: float
) -> bool:
    """See `taskmq.transport.Checkpoints.wake`."""
    if connection.execute(SQL["is_unfinished"], (job_id,)).fetchone() is None:
        return False
    if documents:
        connection.execute(SQL["delete_with_job"])
        rows = [(job_kind(job_id), *each, JOB_REVISION) for each in documents.items()]
        connection.executemany(DOCUMENTS["create"], rows)
    connection.execute(SQL["wake_running"], (job_id,))
    connection.execute(SQL["wake_delayed"], {"id": job_id, "now": now, "any_delay": any_delay})
    return True

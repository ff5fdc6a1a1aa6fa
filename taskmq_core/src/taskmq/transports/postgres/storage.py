"""Measure the tables of a store."""

from __future__ import annotations

from taskmq.transport.storage import StoragePart, StorageUsage

from .database import Database

__all__ = ["storage_usage"]

SAMPLED_BYTES = 64 << 20
"""The finished jobs of a larger table are counted in a sample of this size."""
TABLES = """
SELECT relname::text, pg_stat_get_live_tuples(oid),
    pg_total_relation_size(oid), pg_relation_size(oid)
FROM pg_class WHERE relkind = 'r' AND relnamespace = (
    SELECT oid FROM pg_namespace WHERE nspname = %s::text
)
"""
FINISHED = """
SELECT count(*) FROM taskmq.jobs TABLESAMPLE SYSTEM (%s::float4)
WHERE state IN ('SUCCEEDED', 'EXPIRED', 'REVOKED', 'SKIPPED')
"""


def storage_usage(database: Database) -> StorageUsage:
    """Row counts are the server's estimates. SQL cannot tell how much of the disk is free."""
    tables = database.call(TABLES, (database.options.schema,))
    heap = next(size for name, _, _, size in tables if name == "jobs")
    share = min(1.0, SAMPLED_BYTES / max(heap, 1))
    ((finished,),) = database.call(FINISHED, (100 * share,))
    return StorageUsage(
        used=sum(size for _, _, size, _ in tables),
        finished_jobs=round(finished / share),
        parts=tuple(StoragePart(name, rows, size) for name, rows, size, _ in tables),
    )

"""Queries on PostgreSQL's catalog that several tests share."""

TABLES = "SELECT tablename FROM pg_tables WHERE schemaname = 'taskmq' AND tablename <> 'meta'"
"""The store's tables that hold jobs and other data."""

ROWS_READ = """
SELECT sum(pg_stat_get_xact_tuples_returned(oid))::bigint
FROM pg_class WHERE relnamespace = 'taskmq'::regnamespace
"""
"""Rows and index entries that this session has read. Reset only between transactions."""

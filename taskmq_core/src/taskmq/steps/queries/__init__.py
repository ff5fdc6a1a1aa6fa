"""Iterate over a database query by its sort key, so that rows may come and go between runs."""

from __future__ import annotations

from taskmq.transactions.watch import uses_django, uses_sqlalchemy

from .base import Key, Query, Row

__all__ = ["Key", "Query", "Row", "query_of"]


def query_of(source: object, session: object | None) -> Query | None:
    """The query, if the source is Django's or SQLAlchemy's. Raises `StepError`."""
    query: Query | None = None
    if uses_sqlalchemy():
        from .sqlalchemy import select_query

        query = select_query(source, session)
    if query is None and uses_django():
        from .django import queryset_query

        query = queryset_query(source)
    return query

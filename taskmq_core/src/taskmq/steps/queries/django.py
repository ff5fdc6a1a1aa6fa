"""A Django queryset as a `Query`."""

from __future__ import annotations

from typing import Any

from django.db import connections
from django.db.models import F, OrderBy, Q, QuerySet
from django.db.models.query import (
    FlatValuesListIterable,
    ModelIterable,
    ValuesIterable,
    ValuesListIterable,
)

from .base import Comparison, Key, Query, Row, SortColumn

__all__ = ["queryset_query"]

SHAPES = (ModelIterable, ValuesIterable, ValuesListIterable, FlatValuesListIterable)


def queryset_query(source: object) -> Query | None:
    return _Queryset(source) if issubclass(type(source), QuerySet) else None


def _has_keys(queryset: Any) -> bool:
    """Whether each row has a primary key, and stays the same under one more filter."""
    query, shape = queryset.query, queryset._iterable_class
    if shape not in SHAPES or getattr(queryset.model._meta, "is_composite_pk", False):
        return False
    if query.combinator or query.distinct_fields or query.extra or query.extra_order_by:
        return False
    if shape is not ModelIterable and (query.distinct or query.group_by is not None):
        return False
    has_window = any(each.contains_over_clause for each in query.annotations.values())
    return not has_window and "?" not in _ordering_of(queryset)


def _ordering_of(queryset: Any) -> list[Any]:
    query = queryset.query
    uses_default = query.default_ordering and not query.group_by
    return list(query.order_by or (queryset.model._meta.ordering if uses_default else ()))


def _order_by(term: Any) -> Any:
    if isinstance(term, str):
        return F(term[1:]).desc() if term.startswith("-") else F(term).asc()
    return term.copy() if isinstance(term, OrderBy) else term.asc()


class _Queryset(Query):
    """The sort columns are annotations, which are removed from the items."""

    def __init__(self, queryset: Any) -> None:
        self._given = queryset
        if not _has_keys(queryset):
            return
        queryset, query = queryset.all(), queryset.query
        self.offset = query.low_mark
        self.limit = None if query.high_mark is None else query.high_mark - query.low_mark
        queryset.query.clear_limits()
        terms = [_order_by(term) for term in _ordering_of(queryset)]
        primary = queryset.model._meta.pk
        if not terms or getattr(terms[-1].expression, "name", None) not in ("pk", primary.name):
            terms.append(F("pk").asc())
        if not query.standard_ordering:
            queryset, terms = queryset.reverse(), [term.reverse_ordering() for term in terms]
        self._names = [f"taskmq_key_{index}" for index in range(len(terms))]
        self._shape = queryset._iterable_class
        annotated = queryset.annotate(
            **{n: t.expression for n, t in zip(self._names, terms, strict=True)}
        )
        if self._shape in (ValuesListIterable, FlatValuesListIterable):
            fields = queryset._fields or (*query.values_select, *query.annotation_select)
            annotated = annotated.values_list(*fields, *self._names)
        self._queryset = annotated.order_by(
            *(
                OrderBy(F(name), term.descending, term.nulls_first, term.nulls_last)
                for name, term in zip(self._names, terms, strict=True)
            )
        )
        are_nulls_largest = connections[queryset.db].features.nulls_order_largest
        self.columns = [
            SortColumn(
                getattr(term.expression, "name", None) or type(term.expression).__name__,
                term.descending,
                bool(
                    term.nulls_last
                    or (not term.nulls_first and are_nulls_largest != term.descending)
                ),
            )
            for term in terms
        ]
        self.columns[-1] = self.columns[-1]._replace(name="pk")

    def compare(self, index: int, comparison: Comparison, value: object) -> Any:
        return Q(**{f"{self._names[index]}__{comparison}": value})

    def fetch(self, condition: Any, offset: int, limit: int | None) -> list[Row]:
        queryset = self._queryset.all() if condition is None else self._queryset.filter(condition)
        return list(map(self._row, queryset[offset : None if limit is None else offset + limit]))

    def fetch_unfiltered(self, condition: Any) -> list[Row]:
        queryset = self._queryset.all()
        queryset.query.clear_where()
        return list(map(self._row, queryset.filter(condition)))

    def fetch_all(self) -> list[Any]:
        return list(self._given)

    def last_key(self) -> Key | None:
        found = self._queryset.prefetch_related(None).reverse()[:1]
        return next((self._row(item).key for item in found), None)

    def _row(self, item: Any) -> Row:
        if self._shape in (ModelIterable, ValuesIterable):
            fields = vars(item) if self._shape is ModelIterable else item
            return Row(item, self.key_of([fields.pop(name) for name in self._names]))
        size = len(self._names)
        value = item[0] if self._shape is FlatValuesListIterable else item[:-size]
        return Row(value, self.key_of(item[-size:]))

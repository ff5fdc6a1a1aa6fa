"""A Django queryset as a `Query`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NoReturn, TypeVar

from asgiref.sync import sync_to_async
from django.db import connections
from django.db.models import F, OrderBy, Q, QuerySet
from django.db.models.expressions import Col
from django.db.models.query import (
    FlatValuesListIterable,
    ModelIterable,
    ValuesIterable,
    ValuesListIterable,
)

from taskmq.base.drivers.django_private import loaded_items, row_shape, value_fields

from .base import Comparison, Key, Query, Row, SortColumn
from .deleted_row import DeletedRow

__all__ = ["queryset_query"]

T = TypeVar("T")
SHAPES = (ModelIterable, ValuesIterable, ValuesListIterable, FlatValuesListIterable)


def queryset_query(source: object) -> Query | None:
    return _Queryset(source) if issubclass(type(source), QuerySet) else None


def _has_keys(queryset: Any) -> bool:
    """Whether each row has a primary key, and stays the same under one more filter."""
    query, shape = queryset.query, row_shape(queryset)
    if shape not in SHAPES or getattr(queryset.model._meta, "is_composite_pk", False):
        return False
    if query.combinator or query.distinct_fields or query.extra or query.extra_order_by:
        return False
    if shape is not ModelIterable and (query.distinct or query.group_by is not None):
        return False
    has_window = any(each.contains_over_clause for each in query.annotations.values())
    return not has_window and "?" not in _ordering_of(queryset)


def _is_to_many(query: Any, alias: str | None) -> bool:
    """Whether a table of the query can have several rows for one of the model's."""
    while (join := query.alias_map.get(alias)) is not None and join.parent_alias is not None:
        if join.join_field.one_to_many or join.join_field.many_to_many:
            return True
        alias = join.parent_alias
    return False


def _reads_to_many(query: Any, expressions: Iterable[Any]) -> bool:
    parts = (part for each in expressions if hasattr(each, "flatten") for part in each.flatten())
    return any(isinstance(part, Col) and _is_to_many(query, part.alias) for part in parts)


def _leaves(node: Any) -> list[Any]:
    children = getattr(node, "children", None)
    return [node] if children is None else [leaf for each in children for leaf in _leaves(each)]


def _repeats_rows(query: Any) -> bool:
    """Whether several rows of the result can have one primary key."""
    if not any(_is_to_many(query, alias) for alias, uses in query.alias_refcount.items() if uses):
        return False
    plain = (each for each in query.annotations.values() if not each.contains_aggregate)
    return not (query.distinct or query.group_by is not None) or _reads_to_many(query, plain)


def _ordering_of(queryset: Any) -> list[Any]:
    query = queryset.query
    uses_default = query.default_ordering and not query.group_by
    return list(query.order_by or (queryset.model._meta.ordering if uses_default else ()))


def _order_by(model: Any, term: Any, depth: int = 5) -> Iterator[Any]:
    """The expressions of an ordering term. A relation stands for its model's default ordering."""
    if not isinstance(term, str):
        yield term.copy() if isinstance(term, OrderBy) else term.asc()
        return
    name, is_descending = term.lstrip("-"), term.startswith("-")
    related = _related_model(model, name) if depth else None
    if related is None or not related._meta.ordering:
        yield OrderBy(F(name), is_descending)
        return
    for inner in related._meta.ordering:
        for each in _order_by(related, inner, depth - 1):
            prefixed = each.prefix_references(f"{name}__")
            yield prefixed.reverse_ordering() if is_descending else prefixed


def _related_model(model: Any, path: str) -> Any:
    for name in path.split("__"):
        fields = (each for each in model._meta.get_fields() if each.name == name)
        model = next((each.related_model for each in fields), None)
        if model is None:
            break
    return model


class _Queryset(Query):
    """The sort columns are annotations, which are removed from the items."""

    def __init__(self, queryset: Any) -> None:
        self._given = queryset
        is_model = row_shape(queryset) is ModelIterable
        self._loaded = {each.pk: each for each in loaded_items(queryset) if is_model}
        """The task may have changed the objects of a queryset that it has evaluated."""
        if not _has_keys(queryset):
            return
        queryset, query = queryset.all(), queryset.query
        self.offset = query.low_mark
        self.limit = None if query.high_mark is None else query.high_mark - query.low_mark
        queryset.query.clear_limits()
        terms = [
            each for term in _ordering_of(queryset) for each in _order_by(queryset.model, term)
        ]
        primary = queryset.model._meta.pk
        if not terms or getattr(terms[-1].expression, "name", None) not in ("pk", primary.name):
            terms.append(F("pk").asc())
        if not query.standard_ordering:
            queryset, terms = queryset.reverse(), [term.reverse_ordering() for term in terms]
        self._names = [f"taskmq_key_{index}" for index in range(len(terms))]
        self._shape = row_shape(queryset)
        annotated = queryset.annotate(
            **{n: t.expression for n, t in zip(self._names, terms, strict=True)}
        )
        if self._shape in (ValuesListIterable, FlatValuesListIterable):
            fields = list(value_fields(queryset) or query.values_select)
            fields += [name for name in query.annotation_select if name not in fields]
            annotated = annotated.values_list(*fields, *self._names)
        if _repeats_rows(annotated.query):
            return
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

    async def run(self, method: Callable[[], T]) -> T:
        return await sync_to_async(method)()  # where the async ORM runs

    def deleted_item(self, ids: Key, fail: Callable[[], NoReturn]) -> object:
        model = self._given.model
        names = ("pk", model._meta.pk.attname)
        if self._shape is ModelIterable:
            return DeletedRow(model, dict.fromkeys(names, ids[0]), fail)
        is_id = self._shape is FlatValuesListIterable and set(value_fields(self._given)) <= set(
            names
        )
        return ids[0] if is_id else fail()

    def compare(self, index: int, comparison: Comparison, value: object) -> Any:
        return Q(**{f"{self._names[index]}__{comparison}": value})

    def fetch(self, condition: Any, offset: int, limit: int | None) -> list[Row]:
        queryset = self._queryset.all() if condition is None else self._queryset.filter(condition)
        return list(map(self._row, queryset[offset : None if limit is None else offset + limit]))

    def fetch_unfiltered(self, condition: Any) -> list[Row]:
        queryset = self._queryset.all()
        query = queryset.query
        if query.group_by is not None and _reads_to_many(query, _leaves(query.where)):
            return []  # the filter decides what is counted or summed
        query.clear_where()
        return list(map(self._row, queryset.filter(condition)))

    def fetch_all(self) -> list[Any]:
        return list(self._given)

    def last_key(self) -> Key | None:
        found = self._queryset.prefetch_related(None).reverse()[:1]
        return next((self._row(item).key for item in found), None)

    def _row(self, item: Any) -> Row:
        if self._shape in (ModelIterable, ValuesIterable):
            fields = vars(item) if self._shape is ModelIterable else item
            key = self.key_of([fields.pop(name) for name in self._names])
            return Row(self._loaded.get(item.pk, item) if self._loaded else item, key)
        size = len(self._names)
        value = item[0] if self._shape is FlatValuesListIterable else item[:-size]
        return Row(value, self.key_of(item[-size:]))

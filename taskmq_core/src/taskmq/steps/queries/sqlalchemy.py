"""A SQLAlchemy ``select`` or ``Query`` as a `Query`.

SQLAlchemy has no public way to read a statement's order, limit or grouping, so this module reads
the attributes that it has had since version 1.4.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable
from typing import Any, NoReturn, TypeVar

from sqlalchemy import inspect, literal, orm, select
from sqlalchemy.sql import Executable, Select, operators, visitors
from sqlalchemy.sql.elements import Label, UnaryExpression
from sqlalchemy.sql.functions import Function

from taskmq.base.imports import Library
from taskmq.errors import StepError

from .base import Comparison, Key, Query, Row, SortColumn
from .deleted_row import DeletedRow

__all__ = ["select_query"]

T = TypeVar("T")
SQLALCHEMY = Library("SQLAlchemy", "sqlalchemy==2.1.11")
PRIVATE_NAMES = (
    *("_distinct", "_distinct_on", "_fetch_clause", "_from_obj", "_group_by_clauses", "_limit"),
    *("_offset", "_order_by_clauses", "_setup_joins", "_where_criteria", "_with_options"),
)
"""The attributes of a `Select` that this module uses. They are checked before the first row."""
MODIFIERS = (operators.asc_op, operators.desc_op, operators.nulls_first_op, operators.nulls_last_op)
NULLS_LARGEST = ("oracle", "postgresql")
NOT_BY_ROW = frozenset({"function", "over", "textclause"})
"""A selected function may combine rows."""
NOT_SORT_KEYS = frozenset({"over", "rand", "random", "textclause", "textual_label_reference"})


def select_query(source: Any, session: Any) -> Query | None:
    """Raises `StepError` if a statement has no session."""
    if issubclass(type(source), orm.Query):
        return _Select(source, session or source.session)
    if not issubclass(type(source), Executable):
        return None
    if session is None:
        raise StepError("iterate needs the session for a select: pass session=")
    is_scoped = callable(session) and hasattr(session, "registry")
    return _Select(source, session() if is_scoped else session)


def _repeats_rows(result: Any) -> bool:
    return SQLALCHEMY.get(result, "_unique_filter_state") is not None


def _entities_of(statement: Any) -> list[Any]:
    """The mapped classes that a statement selects, unless it selects anything else."""
    described = getattr(statement, "column_descriptions", ())
    entities = [each["expr"] for each in described if each["expr"] is each.get("entity")]
    return entities if len(entities) == len(described) else []


def _sort_term(clause: Any) -> tuple[Any, set[object]]:
    """The expression of an ``ORDER BY`` term, and its modifiers."""
    modifiers: set[object] = set()
    while True:
        if isinstance(clause, UnaryExpression) and clause.modifier in MODIFIERS:
            modifiers.add(clause.modifier)
        elif not isinstance(clause, Label) and clause.__visit_name__ != "label_reference":
            return clause, modifiers
        clause = clause.element


def _has_joins(statement: Any) -> bool:
    """Whether it reads tables whose columns it does not select."""
    where = statement.whereclause
    filtered = () if where is None else select(where).columns_clause_froms
    others = set(filtered) - set(statement.columns_clause_froms)
    return bool(statement._setup_joins or statement._from_obj or others)


def _has_keys(statement: Any) -> bool:
    """Whether each row has a primary key, and stays the same under one more filter."""
    if not isinstance(statement, Select) or statement._group_by_clauses or statement._distinct_on:
        return False
    tables, entities = statement.columns_clause_froms, _entities_of(statement)
    if statement._fetch_clause is not None or not all(list(each.primary_key) for each in tables):
        return False
    if _has_joins(statement):  # it may repeat rows, which only entities can do without
        is_outer = any(flags["isouter"] or flags["full"] for *_, flags in statement._setup_joins)
        has_limit = statement._limit is not None or statement._offset is not None
        if not entities or has_limit or (len(tables) > 1 and is_outer):
            return False
    if not entities and (statement._distinct or _kinds_in(statement.selected_columns) & NOT_BY_ROW):
        return False
    return bool(tables) and not _kinds_in(statement._order_by_clauses) & NOT_SORT_KEYS


def _kinds_in(clauses: Iterable[Any]) -> set[str]:
    """The kinds of SQL elements, and the names of the functions among them."""
    elements: list[Any] = [each for clause in clauses for each in visitors.iterate(clause)]
    kinds = {each.__visit_name__ for each in elements}
    return kinds | {each.name.lower() for each in elements if isinstance(each, Function)}


class _Select(Query):
    """The sort columns are added to the statement, and removed from its rows."""

    def __init__(self, source: Any, session: Any) -> None:
        self._given, self._given_session = source, session
        self.is_async = hasattr(session, "run_sync")
        self.session = getattr(
            session, "sync_session", getattr(session, "sync_connection", session)
        )
        self._is_legacy = isinstance(source, orm.Query)
        statement = source.statement if self._is_legacy else source
        entities = _entities_of(source) if isinstance(self.session, orm.Session) else []
        self._entity = entities[0] if len(entities) == 1 else None
        for name in PRIVATE_NAMES if isinstance(statement, Select) else ():
            SQLALCHEMY.get(statement, name)
        if not _has_keys(statement):
            return
        self.has_joins = _has_joins(statement)
        self.offset, self.limit = statement._offset or 0, statement._limit
        terms = [_sort_term(clause) for clause in statement._order_by_clauses]
        ids = [column for table in statement.columns_clause_froms for column in table.primary_key]
        self.id_size, self._ids = len(ids), ids
        statement = statement.limit(None).offset(None)
        if len(terms) < len(ids) or not all(
            column.shares_lineage(term[0]) and column.table is getattr(term[0], "table", None)
            for column, term in zip(ids, terms[-len(ids) :], strict=True)
        ):
            statement = statement.order_by(*ids)
            terms += [(column, set()) for column in ids]
        self._expressions = [expression for expression, _ in terms]
        labels = (each.label(f"taskmq_key_{n}") for n, each in enumerate(self._expressions))
        self._statement = statement.add_columns(*labels)
        is_session = isinstance(self.session, orm.Session)
        bind = self.session.get_bind(clause=statement) if is_session else self.session
        self.columns = [_column(*term, bind.dialect.name in NULLS_LARGEST) for term in terms]

    async def run(self, method: Callable[[], T]) -> T:
        if not self.is_async:
            return await super().run(method)
        result: T = await self._given_session.run_sync(lambda _: method())
        return result

    def enum_value(self, member: enum.Enum) -> object:
        return member.name

    def compare(self, index: int, comparison: Comparison, value: object) -> Any:
        column = self._expressions[index]
        if comparison == "isnull":
            return column.is_(None) if value else column.is_not(None)
        if (members := getattr(column.type, "enum_class", None)) is not None:
            value = members[value]
        bound = literal(value, column.type)  # `column > True` is refused
        if comparison == "exact":
            return column == bound
        return column > bound if comparison == "gt" else column < bound

    def fetch(self, condition: Any, offset: int, limit: int | None) -> list[Row]:
        statement = self._statement if condition is None else self._statement.where(condition)
        return self._rows(statement.offset(offset or None).limit(limit))

    def fetch_unfiltered(self, condition: Any) -> list[Row]:
        if self.has_joins and self._statement._with_options:
            return []  # the filter may decide what an eager load contains
        statement = self._statement.where(condition)
        statement._where_criteria = statement._where_criteria[-1:]
        return self._rows(statement)

    def fetch_all(self) -> list[Any]:
        if self._is_legacy:
            return list(self._given.with_session(self.session))
        result = self.session.execute(self._given)
        if _repeats_rows(result):  # a joined eager load repeats its rows
            result = result.unique()
        return [row[0] if len(row) == 1 else row for row in result]

    def deleted_item(self, ids: Key, fail: Callable[[], NoReturn]) -> object:
        if self._entity is None:
            columns = [] if self._is_legacy else list(self._given.selected_columns)
            is_id = len(columns) == len(ids) == 1 and columns[0].shares_lineage(self._ids[0])
            return ids[0] if is_id else fail()
        mapper = inspect(self._entity).mapper
        names = [mapper.get_property_by_column(column).key for column in mapper.primary_key]
        return DeletedRow(mapper.class_, dict(zip(names, ids, strict=False)), fail)

    def last_key(self) -> Key | None:
        terms = zip(self._expressions, self.columns, strict=True)
        reverse = [each.asc() if column.is_descending else each.desc() for each, column in terms]
        rows = self._rows(self._statement.order_by(None).order_by(*reverse).limit(1))
        return rows[0].key if rows else None

    def _rows(self, statement: Any) -> list[Row]:
        result, size = self.session.execute(statement), len(self._expressions)
        if _repeats_rows(result):
            result = result.unique(lambda row: tuple(row[-size:]))
        frozen = result.freeze()
        rows = frozen().all()
        if not rows:
            return []
        width = len(rows[0]) - size
        is_scalar = width == 1 and (self._entity is not None or not self._is_legacy)
        items = frozen().scalars() if is_scalar else frozen().columns(*range(width))
        return [Row(item, self.key_of(row[width:])) for item, row in zip(items, rows, strict=True)]


def _column(expression: Any, modifiers: set[object], are_nulls_largest: bool) -> SortColumn:
    is_descending = operators.desc_op in modifiers
    is_default_last = (
        operators.nulls_first_op not in modifiers and are_nulls_largest != is_descending
    )
    return SortColumn(
        str(expression), is_descending, operators.nulls_last_op in modifiers or is_default_last
    )

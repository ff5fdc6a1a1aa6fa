"""Choose between the rows of Celery 5.6 and of 5.7, for the backend and for users' own queries.

The models are shared by all apps and engines, so the ``result`` column finds its app at each use.
"""

from __future__ import annotations

import weakref
from typing import TYPE_CHECKING, Any

from sqlalchemy.types import LargeBinary, TypeDecorator

from celery._state import get_current_app
from taskmq.base.celery.releases import Choice, follows_5_6

from . import pickles

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("ResultColumn", "Serialized", "set_app", "stores_pickles")

_apps: weakref.WeakKeyDictionary[Any, weakref.ref[Celery]] = weakref.WeakKeyDictionary()
"""The app of each engine that a backend has made, by the engine's own dialect object."""
_latest: weakref.ref[Celery] | None = None


def set_app(app: Celery, dialect: Any = None) -> None:
    """Make ``app`` decide for one engine. Without ``dialect``, it decides for users' engines."""
    global _latest  # process-wide, like the names of the tables
    if dialect is None:
        _latest = weakref.ref(app)
    else:
        _apps[dialect] = weakref.ref(app)


def _app_of(dialect: Any) -> Celery:
    known = _latest if dialect is None else _apps.get(dialect, _latest)
    return (known and known()) or get_current_app()


def stores_pickles(dialect: Any) -> bool:
    """Whether the engine with this dialect has Celery 5.6's rows."""
    return follows_5_6(_app_of(dialect).conf, Choice.DATABASE_ROWS)


class Serialized(bytes):
    """A payload of the result serializer, in a table whose new rows are pickles."""


class ResultColumn(TypeDecorator[Any]):
    """As in Celery 5.6, any value, stored as a pickle. Otherwise the bytes that are stored."""

    impl = LargeBinary
    cache_ok = True

    def process_bind_param(self, value: Any, dialect: Any) -> Any:
        if value is None or isinstance(value, Serialized) or not stores_pickles(dialect):
            return value
        return pickles.dumps(value)

    def process_result_value(self, value: Any, dialect: Any) -> Any:
        if value is None or not stores_pickles(dialect):
            return value
        if pickles.is_pickle(value):
            return pickles.load_any(value, _app_of(dialect))
        return Serialized(value)

"""The application of examples/fastapi, with fault points and optionally with Sentry."""

import asyncio
import importlib

from sqlalchemy import Connection, event
from sqlalchemy.orm import Mapper
from sqlalchemy.util import await_only
from tests.examples import fault_points, sentry

_commit = Connection._commit_impl


def _sleep(seconds):
    await_only(asyncio.sleep(seconds))


def _transaction(connection):
    return vars(connection).setdefault("fault_points", fault_points.Transaction(_sleep))


@event.listens_for(Mapper, "after_insert")
def _inserted(mapper, connection, row):
    _transaction(connection).inserted(row)


def _commit_with_points(connection):
    try:
        _transaction(connection).commit(lambda: _commit(connection))
    except fault_points.InjectedError:
        connection.connection.rollback()  # SQLAlchemy expects a failed COMMIT to have done this.
        raise


Connection._commit_impl = _commit_with_points
fault_points.patch_step_methods()
sentry.init_if_requested("Starlette", "FastApi", "Sqlalchemy", "AsyncPG")

# Sentry has to start before the routes are defined.
_main = importlib.import_module("shop.main")
api, queue = _main.api, _main.queue

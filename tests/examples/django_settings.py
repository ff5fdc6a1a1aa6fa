"""The settings of examples/django, with fault points and optionally with Sentry."""

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.models.signals import post_save
from mysite.settings import *  # noqa: F403  # as Django's settings modules are extended
from tests.examples import fault_points, sentry

_commit, _rollback = BaseDatabaseWrapper._commit, BaseDatabaseWrapper._rollback


def _transaction(connection):
    return vars(connection).setdefault("fault_points", fault_points.Transaction())


def _saved(instance, using, **_):
    from django.db import connections

    _transaction(connections[using]).inserted(instance)


def _commit_with_points(connection):
    _transaction(connection).commit(lambda: _commit(connection))


def _rollback_with_points(connection):
    _transaction(connection).rolled_back()
    _rollback(connection)


post_save.connect(_saved)
BaseDatabaseWrapper._commit = _commit_with_points
BaseDatabaseWrapper._rollback = _rollback_with_points
fault_points.patch_step_methods()
sentry.init_if_requested("Django", "Celery")

"""Tasks of Django programs."""

from __future__ import annotations

import functools
from typing import Any

from django.db import transaction

from celery.app.task import Task

__all__ = ("DjangoTask",)


class DjangoTask(Task):
    """A task that can be sent when the transaction commits, so that the worker sees its rows.

    Nothing is sent after a rollback. Outside a transaction the task is sent immediately. These
    methods return nothing, because the task id is not known yet.
    """

    abstract = True

    def delay_on_commit(self, *args: Any, **kwargs: Any) -> None:
        """`delay`, once the transaction is committed."""
        transaction.on_commit(functools.partial(self.delay, *args, **kwargs))

    def apply_async_on_commit(self, *args: Any, **kwargs: Any) -> None:
        """`apply_async`, once the transaction is committed."""
        transaction.on_commit(functools.partial(self.apply_async, *args, **kwargs))

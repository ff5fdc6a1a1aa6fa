"""The features of ``django.tasks``, in a project on SQLite."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Callable

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, transaction
from django.tasks import task
from tests.bench.shapes.cells import check

from taskmq.integrations import django as integration

from .cells import Cell, orders
from .native import drain

settings.configure(
    INSTALLED_APPS=["taskmq.integrations.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3"}},
    TASKMQ={"TRANSPORT": "memory://", "CONCURRENCY": 8},
    TASKS={"default": {"BACKEND": "taskmq.integrations.django.TaskmqBackend"}},
)
django.setup()
done = []


@task
def handle(order):
    done.append(order)


async def enqueue_all(items):
    return [await handle.aenqueue(each) for each in items]


def run(cell: Cell, size: int, url: str, begin: Callable[[], None]) -> None:
    items = orders(size)
    with tempfile.NamedTemporaryFile(prefix="taskmq-bench-") as database:
        settings.TASKMQ["TRANSPORT"], connection.settings_dict["NAME"] = url, database.name
        call_command("migrate", verbosity=0)
        app = integration.app
        app.check_connection()
        check(app.config.transport, url, "store")
        begin()
        if cell.feature == "single-async":
            results = asyncio.run(enqueue_all(items))
        elif cell.feature == "single-atomic":
            results = list(map(transaction.atomic(handle.enqueue), items))
        else:
            results = list(map(handle.enqueue, items))
        drain(app, done, size)
        for result in results if cell.feature == "single-get-result" else ():
            check(handle.get_result(result.id).is_finished, True, "finished")

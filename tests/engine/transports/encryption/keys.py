"""Keys and helpers for the tests of encryption."""

import pytest

from taskmq.worker import Worker

OLD, NEW, OTHER = (letter * 43 + "=" for letter in "AQg")

every_store = pytest.mark.parametrize("store", ["memory", "sqlite", "redis", "postgres"])


def work(app):
    """Run the ready and the parked jobs."""
    app.transport.unpark([task.name for task in app.tasks])
    return Worker(app).run_until_idle()

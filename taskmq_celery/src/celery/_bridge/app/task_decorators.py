"""Check for decorators on a Celery task that would have no effect."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress

from taskmq import ConfigError
from taskmq.frontend.tasks import declared_batch_policy

__all__ = ["check_decorators"]

logger = logging.getLogger("celery.worker.request")


def check_decorators(name: str, run: Callable[..., object]) -> None:
    """Warn of ``@batch``. Raises `ConfigError` for Django's ``atomic`` on an ``async def``."""
    if declared_batch_policy(run) is not None:
        logger.warning("Task %s gets one item per call: batches need a taskmq.App", name)
    if inspect.iscoroutinefunction(inspect.unwrap(run)) and any(map(_is_atomic, _captured(run))):
        raise ConfigError(
            f"task {name!r} is async def, so its @transaction.atomic block would end before it "
            "runs. Move the queries to a plain atomic function, and await it with sync_to_async"
        )


def _captured(function: Callable[..., object] | None) -> Iterator[object]:
    """The closure variables of the sync wrappers around a coroutine function."""
    while function is not None and not inspect.iscoroutinefunction(function):
        for cell in getattr(function, "__closure__", None) or ():
            with suppress(ValueError):  # the variable is not set
                yield cell.cell_contents
        function = getattr(function, "__wrapped__", None)


def _is_atomic(value: object) -> bool:
    return (type(value).__module__, type(value).__name__) == ("django.db.transaction", "Atomic")

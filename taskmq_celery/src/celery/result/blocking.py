"""Whether a task may wait for the result of another."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import celery.result as surface  # applications patch names in it
from celery._bridge.execution.coroutines import current_run
from celery._state import _set_task_join_will_block, _task_join_will_block

__all__ = ("allow_join_result", "assert_may_await", "assert_will_not_block", "denied_join_result")

E_WOULDBLOCK = """\
Never call result.get() within a task!
See https://docs.celeryq.dev/en/latest/userguide/tasks.html\
#avoid-launching-synchronous-subtasks
"""


def assert_will_not_block() -> None:
    """Raise ``RuntimeError`` if this thread is running a task."""
    if surface.task_join_will_block():
        raise RuntimeError(E_WOULDBLOCK)


def assert_may_await() -> None:
    """`assert_will_not_block` for ``aget``, which does not block a worker's asyncio pool."""
    if current_run.get() is None:
        assert_will_not_block()


@contextmanager
def allow_join_result() -> Iterator[None]:
    """Allow a task to wait for other results inside the block."""
    previous = getattr(_task_join_will_block, "value", None)
    _set_task_join_will_block(False)
    try:
        yield
    finally:
        _set_task_join_will_block(previous)


@contextmanager
def denied_join_result() -> Iterator[None]:
    """Forbid waiting for results inside the block, as in a task."""
    previous = getattr(_task_join_will_block, "value", None)
    _set_task_join_will_block(True)
    try:
        yield
    finally:
        _set_task_join_will_block(previous)

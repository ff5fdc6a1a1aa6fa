"""A ``cached_property`` that gives all threads the same value, as Celery's does.

Python 3.12 removed the lock from ``functools.cached_property``. kombu's version takes one on every
read, and an app's properties are read on every publish. This one takes it only on the first.
"""

from __future__ import annotations

import functools
import sys
from typing import TYPE_CHECKING

__all__ = ("cached_property",)

if TYPE_CHECKING or sys.version_info < (3, 12):
    from functools import cached_property
else:
    from _thread import RLock  # threading's may be a green lock
    from collections.abc import Callable

    class cached_property(functools.cached_property):  # noqa: N801  # a decorator
        def __init__(self, func: Callable[..., object]) -> None:
            super().__init__(func)
            self._lock = RLock()

        def __get__(self, instance: object, owner: type | None = None) -> object:
            with self._lock:
                return super().__get__(instance, owner)

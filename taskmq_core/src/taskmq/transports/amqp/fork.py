"""Reset connections and threads in a child after ``os.fork()``.

Fork hooks are global and cannot be removed, hence the module state.
"""

from __future__ import annotations

import os
import weakref
from typing import Protocol

from taskmq.base.first_use import once

__all__ = ["Renewable", "watch"]


class Renewable(Protocol):
    def renew(self) -> None:
        """Reset all state: no other thread exists."""


_watched: weakref.WeakSet[Renewable] = weakref.WeakSet()


def watch(subject: Renewable) -> None:
    """Renew ``subject`` in every child, for as long as it lives."""
    _install()
    _watched.add(subject)


@once
def _install() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=_renew)


def _renew() -> None:
    for subject in list(_watched):
        subject.renew()

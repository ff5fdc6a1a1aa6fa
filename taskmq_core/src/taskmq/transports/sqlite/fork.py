"""Keep SQLite connections safe across ``os.fork()``.

A child that uses or even closes its parent's connection breaks the parent's locks. A child that
opens the same file inherits SQLite's internal record of locks that it does not hold. So connections
are closed before the fork, and each process reopens its own on demand.
https://www.sqlite.org/howtocorrupt.html (2.7)

Fork hooks are global and cannot be removed, hence the module state: one set of hooks, installed
when the first store is opened, serves all live objects.
"""

from __future__ import annotations

import os
import weakref
from typing import Protocol

from taskmq.base.first_use import once

__all__ = ["ForkAware", "watch"]


class ForkAware(Protocol):
    def before_fork(self) -> None:
        """Close resources that must not be shared, and block other threads."""

    def after_fork_in_parent(self) -> None:
        """Unblock other threads."""

    def after_fork_in_child(self) -> None:
        """Reset all state: no other thread exists. A fork in C skips ``before_fork``."""


_watched: weakref.WeakSet[ForkAware] = weakref.WeakSet()
_prepared: list[ForkAware] = []


def watch(subject: ForkAware) -> None:
    """Notify ``subject`` of forks for as long as it lives."""
    _install()
    _watched.add(subject)


@once
def _install() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(
            before=_before, after_in_parent=_after_in_parent, after_in_child=_after_in_child
        )


def _before() -> None:
    for subject in list(_watched):
        subject.before_fork()
        _prepared.append(subject)


def _after_in_parent() -> None:
    while _prepared:
        _prepared.pop().after_fork_in_parent()


def _after_in_child() -> None:
    _prepared.clear()
    for subject in list(_watched):
        subject.after_fork_in_child()

"""Notify stores after a fork, so parent and child never share a connection."""

from __future__ import annotations

import os
import weakref
from typing import Protocol

from taskmq.base.first_use import once

__all__ = ["ForkAware", "watch"]


class ForkAware(Protocol):
    def after_fork_in_child(self) -> None:
        """Reset all state: no other thread exists, and every connection is the parent's."""


_watched: weakref.WeakSet[ForkAware] = weakref.WeakSet()


def watch(subject: ForkAware) -> None:
    """Notify ``subject`` of forks for as long as it lives."""
    _install()
    _watched.add(subject)


@once
def _install() -> None:
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=_after_in_child)


def _after_in_child() -> None:
    for subject in list(_watched):
        subject.after_fork_in_child()

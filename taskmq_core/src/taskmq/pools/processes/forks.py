"""Create child processes by forking the fork server."""

from __future__ import annotations

import os
from typing import NoReturn

from taskmq.pools.forking import flush_standard_streams, run_after_fork_hooks

from .child import Child
from .child_settings import ChildSettings
from .forkserver import Fds, Fork
from .parent_death import die_with_parent

__all__ = ["forking"]


def forking(settings: ChildSettings, *, is_prepared: bool = False) -> Fork:
    """Return a spawner that forks this process. ``is_prepared`` means that the worker has already
    run the `before_fork` hooks for the first child, before it forked this process.
    """
    parent = os.getpid()

    def prepare() -> None:
        nonlocal is_prepared
        if not is_prepared:
            settings.call_hooks("before_fork")
            flush_standard_streams()
        is_prepared = False

    def run_child(fds: Fds) -> NoReturn:
        die_with_parent(parent)
        run_after_fork_hooks()
        Child(fds, settings).run()

    return Fork(prepare, run_child)

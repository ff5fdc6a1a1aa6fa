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
    """Makes children that are forks of this process. ``is_prepared``: the `before_fork` hooks have
    run for the first child, in the worker that this process is a fork of."""
    parent = os.getpid()

    def prepare() -> None:
        nonlocal is_prepared
        if not is_prepared:
            settings.call_hooks("before_fork")
            flush_standard_streams()
        is_prepared = False

    def live(fds: Fds) -> NoReturn:
        die_with_parent(parent)
        run_after_fork_hooks()
        Child(fds, settings).run()

    return Fork(prepare, live)

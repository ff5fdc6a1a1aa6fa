"""Create child processes by forking the fork server."""

from __future__ import annotations

import os
from typing import NoReturn

from taskmq.pools.forking import run_after_fork_hooks

from .child import Child
from .child_settings import ChildSettings
from .forkserver import Fds, Fork
from .parent_death import die_with_parent

__all__ = ["forking"]


def forking(settings: ChildSettings) -> Fork:
    """Makes children that are forks of this process."""
    parent = os.getpid()

    def live(fds: Fds) -> NoReturn:
        die_with_parent(parent)
        run_after_fork_hooks()
        Child(fds, settings).run()

    return Fork(live)

"""The engine's interface for front ends: the ``celery`` package and `taskmq.compat`.

A front end imports ``taskmq`` and its values and ports directly, and everything else from the
modules of this package. They are split so that a process loads only the parts that it uses. None
of this is public.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from argparse import Namespace

    from taskmq.app import App

__all__ = ["FrontEndApp"]


class FrontEndApp:
    """The base of another API's app. Commands, the dashboard and `worker_for` take one for an
    `App`. It is no ABC, because users give their subclasses other metaclasses."""

    def _taskmq_engine(self) -> App:
        """The app that stores and runs its jobs."""
        raise NotImplementedError

    def _taskmq_run(self, command: str, arguments: Namespace) -> int:
        """Run ``taskmq worker`` or ``taskmq beat``, and return the exit code."""
        raise NotImplementedError

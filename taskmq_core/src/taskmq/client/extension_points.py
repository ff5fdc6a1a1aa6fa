"""`taskmq` registers upper parts here, such as integrations, so lower ones need not import them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from taskmq.app import App
    from taskmq.config import Config
    from taskmq.events import EventSink
    from taskmq.hooks import WorkerHook

    from .host import Host
    from .runtime import Runtime
    from .store_access import EagerMode

__all__ = [
    "EAGER_MODE",
    "HOST",
    "LOAD_HOOKS",
    "NAMED_SINKS",
    "RUN_HOOKS",
    "SCHEDULER",
    "SENTRY_HOOKS",
    "WORKFLOW_HANDLE",
]

EAGER_MODE: list[Callable[[Runtime], EagerMode]] = []
"""Its one entry starts eager mode. That needs the executor, which stands on the app."""
HOST: list[Callable[[], Callable[[Runtime], Host] | None]] = []
"""Its one entry gives the class of Django's `Host`, once the program has configured Django."""
SCHEDULER: list[Callable[[App, ExitStack], WorkerHook]] = []
"""Its one entry creates the hook that runs schedules in a worker, until the stack is closed."""
WORKFLOW_HANDLE: list[Callable[[App, str | None, list[str] | None], object]] = []
"""Its one entry makes the handle of a workflow, or of a group if it gets the members' ids."""
LOAD_HOOKS: list[Callable[[App], None]] = []
"""Called by each `App.load`, after the task modules are imported."""
SENTRY_HOOKS: list[Callable[[App], bool]] = []
"""Called by `Runtime.detect_sentry` until they return true."""
NAMED_SINKS: dict[str, Callable[[], EventSink]] = {}
"""Further values of ``Config.events``."""
RUN_HOOKS: list[Callable[[Config, ExitStack], WorkerHook | None]] = []
"""Each may create a hook for one run of a worker. The stack is closed when the run ends."""

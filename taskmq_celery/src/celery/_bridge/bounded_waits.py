"""The engine's waits that keep a time limit."""

from taskmq.base.threads.bounded_waits import (
    Wakeup,
    call_or_abandon,
    has_exited,
    reap,
    wait_interruptibly,
)
from taskmq.frontend.workers import UNWIND_GRACE

__all__ = ["UNWIND_GRACE", "Wakeup", "call_or_abandon", "has_exited", "reap", "wait_interruptibly"]

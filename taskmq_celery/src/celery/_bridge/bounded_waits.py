"""The engine's waits that keep a time limit."""

from taskmq.frontend.workers import UNWIND_GRACE
from taskmq.support.bounded_waits import (
    Wakeup,
    call_or_abandon,
    has_exited,
    reap,
    wait_interruptibly,
)

__all__ = ["UNWIND_GRACE", "Wakeup", "call_or_abandon", "has_exited", "reap", "wait_interruptibly"]

"""The engine's waits that keep a time limit."""

from taskmq.support.bounded_waits import (
    Wakeup,
    call_or_abandon,
    has_exited,
    reap,
    wait_interruptibly,
)

__all__ = ["Wakeup", "call_or_abandon", "has_exited", "reap", "wait_interruptibly"]

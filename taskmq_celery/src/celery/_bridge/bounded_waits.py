"""The engine's time limits for the waits of a shutdown."""

from taskmq.support.bounded_waits import Wakeup, call_or_abandon, reap, wait_interruptibly

__all__ = ["Wakeup", "call_or_abandon", "reap", "wait_interruptibly"]

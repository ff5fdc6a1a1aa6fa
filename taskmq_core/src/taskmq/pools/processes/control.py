"""Commands that a worker sends to a child through its control pipe, even while a task runs."""

from __future__ import annotations

import struct
from enum import IntEnum

__all__ = ["ANY_DELIVERY", "CONTROL", "Command"]

CONTROL = struct.Struct("=BII")
"""A `Command`, the sequence number of the delivery that it is for, and a value."""
ANY_DELIVERY = 0
"""No delivery has this sequence number."""


class Command(IntEnum):
    CANCEL = 1  # value: twice the job's position in its batch, plus 1 if the lease is lost
    SOFT_LIMIT = 2
    SIGNAL = 3  # value: the signal to raise
    SET_INDEX = 4  # value: the child's index in the pool
    SIGNAL_GROUP = 5  # like SIGNAL, and to the child's process group if it leads one
    STOPPING = 6  # the worker is shutting down
    INTERRUPT = 7  # like SIGNAL_GROUP with SIGTERM, but the job runs again

"""Tell the children when the leases of their jobs end.

Each delivery carries the end that its lease had when it was sent. Renewals go through a file that
a child reads on demand: a command would raise a signal in every long job.
"""

from __future__ import annotations

import math
import os
import struct

__all__ = ["read_renewal", "write_renewal"]

RECORD = struct.Struct("=Qd")


def write_renewal(descriptor: int, last_seq: int, ends_at: float) -> None:
    """Record that the leases of the deliveries up to ``last_seq`` last until ``ends_at``."""
    os.pwrite(descriptor, RECORD.pack(last_seq, ends_at), 0)


def read_renewal(descriptor: int, seq: int) -> float:
    """The renewed end of a running delivery's lease (`taskmq.base.clock.boot_time`), if it has
    one."""
    data = os.pread(descriptor, RECORD.size, 0)
    last_seq, ends_at = RECORD.unpack(data) if data else (0, 0.0)
    return ends_at if seq <= last_seq else -math.inf

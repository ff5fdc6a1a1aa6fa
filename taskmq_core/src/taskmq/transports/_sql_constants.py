"""Named constants for the SQL files, which write them in braces: ``phase = {READY}``.

They are substituted as literals when a file is loaded. Bound parameters would not do, because a
planner uses a partial index only if it can see the value.
"""

from __future__ import annotations

import re

from taskmq.model.documents import JOB_KIND_PREFIX, JOB_REVISION
from taskmq.transport import MAX_BATCH_BYTES

from ._suspension import SUSPENDED, WOKEN
from ._unique import CHECK_INTERVAL, KEY_PREFIX

__all__ = [
    "DEAD",
    "DELAYED",
    "FINISHED",
    "HELD",
    "READY",
    "RUNNING",
    "WAITING",
    "substitute",
]

HELD, WAITING, DEAD, READY, DELAYED, RUNNING, FINISHED = range(-1, 6)
"""The values of ``jobs.phase``, which selects a job's partial indexes. On PostgreSQL, a succeeded
job without limits or a fair turn keeps the phase `RUNNING`, so that an ack updates no index."""

CONSTANTS = {
    # jobs.phase
    "HELD": HELD,
    "WAITING": WAITING,
    "DEAD": DEAD,
    "READY": READY,
    "DELAYED": DELAYED,
    "RUNNING": RUNNING,
    "FINISHED": FINISHED,
    # edges.met
    "EDGE_UNMET": 0,
    "EDGE_MET": 1,
    "EDGE_LOST": 2,  # the dependency did not succeed, and the job runs anyway
    # jobs.settled_as, and a job's own documents
    "SUSPENDED": SUSPENDED,
    "WOKEN": WOKEN,
    "JOB_KIND_PREFIX": JOB_KIND_PREFIX,
    "JOB_REVISION": JOB_REVISION,
    # keys
    "UNIQUE_KEY_PREFIX": KEY_PREFIX,
    "UNIQUE_CHECK_INTERVAL": CHECK_INTERVAL,
    # PostgreSQL: the outcome of a settlement
    "SETTLED": 0,
    "REPEATED": 1,
    "LEASE_LOST": 2,
    # PostgreSQL: the second key of an advisory lock
    "STORE_LOCK": 0,
    "QUEUE_LISTENERS_LOCK": 1,
    "JOB_LISTENERS_LOCK": 2,
    "SCHEMA_LOCK": 3,
    "DOCUMENT_LISTENERS_LOCK": 4,
    "DOCUMENT_WRITERS_LOCK": 5,
    # Sizes on PostgreSQL
    "DELIVERY_BITS": 20,  # the low bits of a token, which count deliveries; the others are `seq`
    "MAX_BATCH_BYTES": MAX_BATCH_BYTES,
    "MAX_HELD": 5000,  # jobs that one exchange may hold at gates
    "MAX_NOTIFY_BYTES": 7900,  # the server's limit is 8000
}
PLACEHOLDER = re.compile(r"\{([A-Z][A-Z_]+)\}")


def substitute(sql: str) -> str:
    """Replace each ``{NAME}`` with its value. Raises ``KeyError`` for an unknown name."""
    return PLACEHOLDER.sub(lambda match: str(CONSTANTS[match[1]]), sql)

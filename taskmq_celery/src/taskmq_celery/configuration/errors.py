"""Map an error to a one-line message and an exit code of the ``celery`` command.

Codes are those of ``sysexits.h``, which Celery uses too; ``docs/celery/worker.md`` lists them.
"""

from __future__ import annotations

from typing import NamedTuple

from kombu.exceptions import OperationalError

from taskmq import ConfigError, MessageTooLarge, TaskmqError, TransportError
from taskmq.errors import (
    MessageError,
    QueueFull,
    SchemaMismatch,
    StoreCorrupt,
    StoreFull,
    TransportUnavailable,
)

__all__ = ["Problem", "explain"]

# The `os` module has these only on Unix.
EX_DATAERR, EX_UNAVAILABLE, EX_IOERR, EX_TEMPFAIL, EX_CONFIG = 65, 69, 74, 75, 78

CODES: tuple[tuple[type[BaseException], int], ...] = (
    (ConfigError, EX_CONFIG),
    (MessageTooLarge, EX_DATAERR),
    (MessageError, EX_DATAERR),
    (StoreCorrupt, EX_DATAERR),
    (SchemaMismatch, EX_DATAERR),
    (StoreFull, EX_IOERR),
    (QueueFull, EX_TEMPFAIL),
    (TransportUnavailable, EX_UNAVAILABLE),
    (TransportError, EX_UNAVAILABLE),
    (OperationalError, EX_UNAVAILABLE),
    (TaskmqError, 1),
)


class Problem(NamedTuple):
    """A one-line error message and its exit code."""

    message: str
    exit_code: int


def explain(error: BaseException) -> Problem | None:
    """The problem behind an error of the engine or the broker, ``None`` for any other error."""
    chain = [error]
    while (cause := chain[-1].__cause__) is not None and cause not in chain:
        chain.append(cause)
    # Celery's errors wrap the engine's, which say more, so use the innermost known one.
    for candidate in reversed(chain):
        for kind, code in CODES:
            if isinstance(candidate, kind):
                return Problem(" ".join(str(candidate).split()) or type(candidate).__name__, code)
    return None

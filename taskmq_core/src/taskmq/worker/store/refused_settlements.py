"""Find the settlements that a store refuses, so that the rest of their batch is committed."""

from __future__ import annotations

import logging
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import accumulate

from msgspec.structs import replace

from taskmq.errors import (
    SchemaMismatch,
    StoreCorrupt,
    StoreFull,
    TransportError,
    TransportUnavailable,
)
from taskmq.jobs.failures import describe
from taskmq.records import Failure
from taskmq.transport import Ack, DeadLetter, Nack, Reserver, RetryLater, Settled, Settlement

__all__ = ["FATAL", "REFUSED", "Isolated", "settle_separately", "split_by_size"]

logger = logging.getLogger("taskmq.worker")

FATAL = (StoreCorrupt, SchemaMismatch)
"""Errors that retrying cannot fix. They stop the worker."""
REFUSED = "settlement_refused"
"""The reason of a dead letter whose real outcome could not be stored."""
MAX_RESULT_BYTES = 8 << 20


@dataclass
class Isolated:
    """``done`` settlements with the store's ``answers``, and those ``left`` to retry."""

    done: list[Settlement] = field(default_factory=list)
    answers: list[Settled] = field(default_factory=list)
    left: list[Settlement] = field(default_factory=list)


def settle_separately(store: Reserver, settlements: Sequence[Settlement]) -> Isolated:
    """Send each settlement alone. One that is refused again makes its job a dead letter.

    If the store refuses the dead letter too and accepts nothing else, the job is not at fault and
    the original settlement is kept. Otherwise the job is redelivered when its lease expires. Raises
    the errors in `FATAL`.
    """
    isolated = Isolated()
    refused: list[tuple[Settlement, Exception]] = []
    for number, settlement in enumerate(settlements):
        try:
            stored, answer = _settle(store, settlement)
        except FATAL:
            raise
        except TransportUnavailable:
            isolated.left += settlements[number:]
            break
        except StoreFull:
            isolated.left.append(settlement)
        except Exception as error:
            refused.append((settlement, error))
        else:
            isolated.done.append(stored)
            isolated.answers.append(answer)
    for settlement, refusal in refused:
        if isinstance(refusal, TransportError) and not isolated.done:
            isolated.left.append(settlement)
        else:
            logger.error("job %s cannot be settled", settlement.delivery.job_id, exc_info=refusal)
    return isolated


def _settle(store: Reserver, settlement: Settlement) -> tuple[Settlement, Settled]:
    for variant in _variants(settlement):
        try:
            return variant, store.settle([variant])[0]
        except (*FATAL, StoreFull, TransportUnavailable):
            raise
        except Exception as error:
            refusal = error
    letter = DeadLetter(settlement.delivery, REFUSED, _in_ascii(describe(refusal)))
    answer = store.settle([letter])[0]
    logging.getLogger("taskmq.jobs").error(
        "job %s is a dead letter: the store refused its outcome (%s): %s",
        settlement.delivery.job_id,
        type(settlement).__name__,
        refusal,
    )
    return letter, answer


def _variants(settlement: Settlement) -> Iterator[Settlement]:
    """The settlement, then the same in ASCII, for a database whose encoding lacks a character."""
    yield settlement
    if isinstance(settlement, RetryLater):
        yield replace(settlement, failure=_in_ascii(settlement.failure))
    elif isinstance(settlement, DeadLetter):
        reason, failure = _ascii(settlement.reason), _in_ascii(settlement.failure)
        yield replace(settlement, reason=reason, failure=failure)
    elif isinstance(settlement, Nack):
        yield replace(settlement, detail=_ascii(settlement.detail))


def _in_ascii(failure: Failure) -> Failure:
    return Failure(
        type=_ascii(failure.type),
        message=_ascii(failure.message),
        traceback=_ascii(failure.traceback),
        args=tuple(map(_ascii, failure.args)),
    )


def _ascii(text: object) -> str:
    return str(text).encode("ascii", "backslashreplace").decode()


def split_by_size(settlements: list[Settlement]) -> tuple[list[Settlement], list[Settlement]]:
    """Split off one exchange's batch from the rest: too many large results block the store."""
    sizes = [len(s.result.data) if isinstance(s, Ack) and s.result else 0 for s in settlements]
    count = max(1, bisect_right(list(accumulate(sizes)), MAX_RESULT_BYTES))
    return settlements[:count], settlements[count:]

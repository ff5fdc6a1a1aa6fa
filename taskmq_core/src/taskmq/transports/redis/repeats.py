"""Store each job once, although an attempt got no reply and its job may since have been deleted.

The jobs of one attempt share a receipt, but their callers repeat them separately or in other
batches. So a repeat first cancels that attempt, in case it is still on its way, and then reads the
receipt to learn whether it had arrived.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from itertools import compress
from operator import not_

from taskmq.base.threads.group_commit import MAX_GROUP
from taskmq.errors import IdempotencyConflict, QueueFull, StoreFull, UnknownDependency
from taskmq.jobs.envelope import Sealed
from taskmq.transport import Enqueued

from . import receipts
from .receipts import CANCELLED, RECEIPT_TTL, Receipt
from .server import Server

__all__ = ["keep_unanswered", "store_once"]

Store = Callable[[Sequence[Sealed], Receipt], list[Enqueued]]


def store_once(server: Server, sealed: Sequence[Sealed], store: Store) -> list[Enqueued]:
    """Call ``store`` with the jobs that no unanswered attempt has stored, and a new receipt."""
    arrived = _have_arrived(server, sealed) if receipts.any_unanswered() else None
    rest = sealed if arrived is None else [*compress(sealed, map(not_, arrived))]
    receipt = receipts.new_receipt()
    try:
        stored = store(rest, receipt) if rest else []
    except (IdempotencyConflict, QueueFull, StoreFull, UnknownDependency):
        receipts.release(receipt)
        raise
    except BaseException:
        keep_unanswered(server, rest, receipt)
        raise
    receipts.release(receipt)
    if arrived is None:
        return stored
    receipts.forget(_identities(server, sealed))
    answers, pairs = iter(stored), zip(sealed, arrived, strict=True)
    return [Enqueued(job.envelope.id, True) if has else next(answers) for job, has in pairs]


def keep_unanswered(server: Server, sealed: Sequence[Sealed], receipt: Receipt) -> None:
    """Note that an attempt with this receipt may have stored the jobs."""
    for identity in set(_identities(server, sealed)):
        receipts.keep_for_repeat(identity, receipt)


def _identities(server: Server, sealed: Sequence[Sealed]) -> list[Hashable]:
    """One for each job. A large batch is only recognized as a whole."""
    ids = tuple([each.envelope.id for each in sealed])
    if len(ids) > MAX_GROUP:
        return [(server.prefix, hash(ids))] * len(ids)
    return [(server.prefix, job_id) for job_id in ids]


def _have_arrived(server: Server, sealed: Sequence[Sealed]) -> list[bool] | None:
    """``None`` unless one of the jobs is a repeat."""
    earlier = receipts.unanswered(_identities(server, sealed))
    if not any(earlier):
        return None
    arrived = {each for each in set(earlier) if each is not None and _cancel(server, each)}
    return [each in arrived for each in earlier]


def _cancel(server: Server, receipt: Receipt) -> bool:
    """Whether the attempt had arrived. The replicas then have its jobs too."""
    key = server.name(receipt.name)
    with suppress(StoreFull):  # a late attempt would be refused as well
        server.call("SET", key + CANCELLED, receipt.tag, "EX", str(RECEIPT_TTL))
    tag: bytes | None = server.submit(lambda wait: server.call("GET", key, wait=wait))
    return tag == receipt.tag.encode()

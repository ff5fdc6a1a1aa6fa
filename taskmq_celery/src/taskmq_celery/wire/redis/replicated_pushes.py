"""Let the task messages of a group wait for the replicas once, at its end.

A message keeps its receipt until then. If the primary is replaced meanwhile, all messages are
pushed again, and the receipts skip those that the new primary has.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import NamedTuple, Protocol

from kombu.exceptions import OperationalError

from taskmq.errors import TransportError
from taskmq.transports.redis.errors import FAILURES, is_superseded
from taskmq.transports.redis.receipts import Receipt, receipt_for
from taskmq.transports.redis.replicas import Replicas
from taskmq.transports.redis.replication import DeferredWait, ReplicaWait

__all__ = ["Identity", "Push", "Target", "is_in_batch", "push_once", "waiting_once"]

MAX_BATCH = 1000
"""Messages after which a batch waits, since it keeps them until then."""

Push = Callable[[Receipt, ReplicaWait | None], object]


class Identity(NamedTuple):
    """Equal for all repeats of one push, whose delivery tags differ."""

    key: str
    task_id: str | None
    retries: int | None
    body_hash: int


class Target(Protocol):
    """The server that messages are pushed to."""

    @property
    def replica_wait(self) -> ReplicaWait | None: ...

    def confirm(self, primary: Replicas) -> None: ...


class _Batch:
    def __init__(self) -> None:
        self.unconfirmed: dict[Replicas, tuple[Target, list[Callable[[], object]]]] = {}
        """For each primary, the functions that repeat its pushes."""
        self.unconfirmed_ids: list[str | None] = []
        self.receipts = ExitStack()

    def add(self, target: Target, identity: Identity, push: Push, wait: DeferredWait) -> None:
        if len(self.unconfirmed_ids) >= MAX_BATCH:
            self.confirm()
        with ExitStack() as stack:
            receipt = stack.enter_context(receipt_for(lambda: identity))
            push(receipt, wait)
            if wait.primary is not None:
                repeat = partial(push, receipt._replace(is_repeat=True), target.replica_wait)
                self.unconfirmed.setdefault(wait.primary, (target, []))[1].append(repeat)
                self.unconfirmed_ids.append(identity.task_id)
                self.receipts.push(stack.pop_all())

    def confirm(self) -> None:
        """Raises ``OperationalError``, so that kombu does not retry only the next message."""
        unconfirmed, self.unconfirmed = self.unconfirmed, {}
        try:
            with self.receipts:
                for primary, (target, repeats) in unconfirmed.items():
                    try:
                        target.confirm(primary)
                    except (TransportError, *FAILURES):
                        for repeat in repeats:
                            repeat()
        except (TransportError, *FAILURES) as error:
            raise OperationalError(str(error)) from error
        self.unconfirmed_ids.clear()


_batch: ContextVar[_Batch | None] = ContextVar("replicated_batch", default=None)


@contextmanager
def waiting_once(on_error: Callable[[list[str | None]], None]) -> Iterator[None]:
    """Confirm the messages of this block together, at its end. Raises ``OperationalError``.

    After any error, ``on_error`` gets the task ids of the messages that a failover could lose.
    """
    if _batch.get() is not None:
        yield
        return
    batch = _Batch()
    token = _batch.set(batch)
    try:
        with batch.receipts:
            yield
            batch.confirm()
    except BaseException:
        on_error(batch.unconfirmed_ids)
        raise
    finally:
        _batch.reset(token)


def is_in_batch() -> bool:
    return _batch.get() is not None


def push_once(target: Target, identity: Identity, push: Push) -> None:
    """Push a message with its receipt, and wait for the replicas, now or at the end of
    `waiting_once`."""
    batch = _batch.get()
    if batch is not None and target.replica_wait is not None:
        batch.add(target, identity, push, DeferredWait(target.replica_wait))
        return
    with receipt_for(lambda: identity) as receipt:
        try:
            push(receipt, target.replica_wait)
        except (TransportError, *FAILURES) as error:
            if not is_superseded(error):
                raise
            push(receipt._replace(is_repeat=True), target.replica_wait)

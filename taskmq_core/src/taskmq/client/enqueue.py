"""Write sealed jobs to the store: directly, through the spool, or in the caller's transaction."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Protocol

from taskmq.config import Config
from taskmq.envelope import Sealed
from taskmq.errors import ConfigError
from taskmq.events import Emitter, JobSubmitted
from taskmq.model.payload_references import OFFLOADED
from taskmq.transport import Enqueued, TransactionalProducer, Transport

from .backpressure import enqueue_or_wait
from .capability_checks import check_jobs

if TYPE_CHECKING:
    from taskmq.payloads import Offload
    from taskmq.spool import Spool

__all__ = ["Destination", "store_jobs", "submitted_event"]


class Destination(Protocol):
    """The parts of an app that decide where its jobs are written."""

    config: Config
    emitter: Emitter
    offload: Offload | None
    spool: Spool | None

    @property
    def transport(self) -> Transport: ...
    @property
    def store_name(self) -> str: ...
    @property
    def is_eager(self) -> bool: ...


def store_jobs(
    to: Destination, sealed: Sequence[Sealed], now: float, connection: object | None
) -> Sequence[Enqueued]:
    """Store a batch atomically, and emit an event for each job."""
    transport, config = to.transport, to.config
    check_jobs(sealed, to.store_name, transport.capabilities)
    if to.is_eager:
        stored = transport.enqueue(sealed)  # Never block: no worker would drain a full queue.
    elif connection is not None:
        stored = _enqueue_within(transport, to.store_name, sealed, connection)
    else:
        timeout = config.publish_timeout
        store = partial(enqueue_or_wait, transport, sealed, config.queues, publish_timeout=timeout)
        stored = store() if to.spool is None else to.spool.submit(sealed, store)
    if to.offload is not None:
        _discard_unused(to.offload, sealed, stored)
    if to.emitter.active:
        pairs = zip(sealed, stored, strict=True)
        to.emitter.emit(*(submitted_event(job, known, now) for job, known in pairs))
    return stored


def submitted_event(job: Sealed, stored: Enqueued, at: float) -> JobSubmitted:
    """The event for one stored job."""
    return JobSubmitted(
        at=at,
        job_id=stored.job_id,
        task=job.envelope.task,
        queue=job.envelope.queue,
        trace=job.envelope.trace,
        key=job.envelope.key,
        created=stored.created,
    )


def _enqueue_within(
    store: Transport, store_name: str, sealed: Sequence[Sealed], connection: object
) -> list[Enqueued]:
    if not store.capabilities.transactional or not isinstance(store, TransactionalProducer):
        raise ConfigError(
            f"connection= needs a store in a database (sqlite://, postgresql://): "
            f"{store_name} cannot store jobs within your transaction"
        )
    return store.enqueue_within(sealed, connection)


def _discard_unused(offload: Offload, sealed: Sequence[Sealed], stored: Sequence[Enqueued]) -> None:
    """Delete the payloads of jobs whose idempotency key matched an existing job."""
    for job, known in zip(sealed, stored, strict=True):
        if known.job_id != job.envelope.id and job.envelope.codec == OFFLOADED:
            offload.discard(job.envelope)

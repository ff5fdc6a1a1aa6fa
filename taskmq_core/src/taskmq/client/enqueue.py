"""Write sealed jobs to the store: directly, through the spool, or in the caller's transaction."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from taskmq.base.deadlines import within
from taskmq.codec.payload_references import OFFLOADED
from taskmq.errors import (
    ConfigError,
    IdempotencyConflict,
    TransportUnavailable,
    UnknownDependency,
    WrongDatabase,
)
from taskmq.events import JobSubmitted
from taskmq.jobs.active_job import retry_in_job, without_retries
from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.envelope import Sealed, is_debounced
from taskmq.transactions.base import note_write_in_job
from taskmq.transport import (
    Enqueued,
    TransactionalDocuments,
    TransactionalProducer,
    Transport,
    known_capabilities,
)
from taskmq.transport.earlier_jobs import (
    names_earlier_jobs,
    outside_ids,
    with_added_jobs,
    with_stored_ids,
)
from taskmq.transport.repeated_calls import after_lost_reply, retry_conflict, reuse_ids

from .backpressure import enqueue_or_wait
from .capability_checks import check_jobs

if TYPE_CHECKING:
    from taskmq.payloads import Offload

    from .runtime import Runtime

__all__ = ["OwnOutbox", "WithDocuments", "store_jobs", "submitted_event"]


class WithDocuments(NamedTuple):
    """A ``connection=`` whose transaction also creates documents: a workflow's plan."""

    connection: object
    documents: Sequence[DocumentChange]


class OwnOutbox(ABC):
    """A ``connection=`` of an integration, which writes the jobs in its transaction itself."""

    @abstractmethod
    def put_jobs(
        self, jobs: Sequence[Sealed], documents: Sequence[DocumentChange], now: float
    ) -> list[Enqueued]:
        """Like `taskmq.client.outbox.Outbox.put`."""


def store_jobs(
    to: Runtime,
    sealed: Sequence[Sealed],
    now: float,
    connection: object | None,
    *,
    failure: TransportUnavailable | None = None,
    has_new_ids: bool = False,
) -> Sequence[Enqueued]:
    """Store a batch atomically, and emit an event for each job.

    ``failure`` is the error of a first attempt that the caller has made itself. With
    ``has_new_ids``, only such an attempt can have stored a job with one of the ids.
    """
    transport = to.transport
    check_jobs(sealed, to.store_name, known_capabilities(transport))
    if (check := to.check_new_jobs) is not None:
        check(sealed)
    enqueue = partial(_enqueue, to, transport, now, connection)
    try:
        stored = enqueue(sealed, failure)
    except IdempotencyConflict as conflict:
        stored = retry_conflict(enqueue, sealed, conflict)
    except UnknownDependency:
        if (resolved := _with_stored_dependencies(to, sealed)) is None:
            raise
        stored = enqueue(sealed := resolved)
    for answer in stored:
        if not answer.created and to.front_end.reuses_revoked_ids and not has_new_ids:
            scope = to.middleware.scope_headers
            stored = reuse_ids(to.job_store, enqueue, sealed, stored, scope_headers=scope)
            break
    if to.offload is not None:
        _discard_unused(to.offload, sealed, stored)
    if to.emitter.active:
        pairs = zip(sealed, stored, strict=True)
        to.emitter.emit(*(submitted_event(job, known, now, to) for job, known in pairs))
    return stored


def submitted_event(
    job: Sealed, stored: Enqueued, at: float, to: Runtime | None = None
) -> JobSubmitted:
    """The event for one stored job. With ``to``, secret arguments in its key are masked."""
    key = job.envelope.key
    return JobSubmitted(
        at=at,
        job_id=stored.job_id,
        task=job.envelope.task,
        queue=job.envelope.queue,
        trace=job.envelope.trace,
        key=to.masked(key, job.envelope) if key and to is not None else key,
        created=stored.created,
    )


def _with_stored_dependencies(to: Runtime, sealed: Sequence[Sealed]) -> list[Sealed] | None:
    """A handle's id can be an alias, or its job can still be in the outbox. Return the batch with
    ids that the store has, or ``None`` if one is unknown."""
    ids = outside_ids(sealed)
    if not ids or not all(to.job_store.get(ids)):
        return None
    for outbox in to.outboxes:
        outbox.flush(lambda: all(to.transport.get(ids)))
    jobs = zip(ids, to.job_store.get(ids), strict=True)
    return with_stored_ids(sealed, {one: job.id for one, job in jobs if job and job.id != one})


def _enqueue(
    to: Runtime,
    transport: Transport,
    now: float,
    connection: object | None,
    sealed: Sequence[Sealed],
    failure: TransportUnavailable | None = None,
) -> Sequence[Enqueued]:
    if names_earlier_jobs(sealed) and (to.spool is None or to.spool.is_idle):
        try:
            with within(to.config.publish_timeout), without_retries():
                sealed = with_added_jobs(transport, sealed)
        except TransportUnavailable as error:  # if they are stored later, their workers check
            failure = error
    if to.is_eager:
        return transport.enqueue(sealed)  # Never block: no worker would drain a full queue.
    if connection is not None:
        return _enqueue_within(to, sealed, now, connection)
    queues, timeout = to.config.queues, to.config.publish_timeout
    store = partial(enqueue_or_wait, transport, sealed, queues, publish_timeout=timeout)
    try:
        if to.spool is not None:
            return to.spool.submit(sealed, store, failure)
        if failure is not None:
            raise failure
        return store()
    except TransportUnavailable as error:
        answers = retry_in_job(store, error, to)
        return after_lost_reply(to.job_store, sealed, answers)


def _enqueue_within(
    to: Runtime, sealed: Sequence[Sealed], now: float, connection: object
) -> list[Enqueued]:
    """Write to the outbox, or to the store if the connection is to its database."""
    documents: Sequence[DocumentChange] = ()
    if isinstance(connection, WithDocuments):
        connection, documents = connection
    note_write_in_job(connection)
    if isinstance(connection, OwnOutbox):
        return connection.put_jobs(sealed, documents, now)
    if to.outbox is None:
        return _store_within(to, sealed, documents, connection)
    try:
        return to.outbox.put(sealed, documents, now, connection)
    except WrongDatabase as error:
        if not known_capabilities(to.transport).transactional:
            raise
        try:
            return _store_within(to, sealed, documents, connection)
        except WrongDatabase:
            raise error from None


def _store_within(
    to: Runtime,
    sealed: Sequence[Sealed],
    documents: Sequence[DocumentChange],
    connection: object,
) -> list[Enqueued]:
    store = to.transport
    if not known_capabilities(store).transactional or not isinstance(store, TransactionalProducer):
        raise ConfigError(
            f"connection= needs a store in a database (sqlite://, postgresql://) or an outbox: "
            f"{to.store_name} cannot store jobs within your transaction. Set "
            "Config(outbox=...) or TASKMQ_OUTBOX to the URL of your application's database"
        )
    stored = store.enqueue_within(sealed, connection)
    if documents and isinstance(store, TransactionalDocuments):
        store.create_within(documents, connection)
    elif documents:
        store.write(documents)
    return stored


def _discard_unused(offload: Offload, sealed: Sequence[Sealed], stored: Sequence[Enqueued]) -> None:
    """Delete the payloads of calls that matched an existing job, unless that job now uses them."""
    for job, known in zip(sealed, stored, strict=True):
        is_unused = known.job_id != job.envelope.id and not is_debounced(job.envelope)
        if is_unused and job.envelope.codec == OFFLOADED:
            offload.discard(job.envelope)

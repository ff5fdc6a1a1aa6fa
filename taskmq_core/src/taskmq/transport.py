"""The transport interface: the small, batch-oriented protocols that a store implements.

Every operation takes and returns sequences and is atomic as a whole: one round trip, one
transaction or one script, whatever the batch's size. A failed operation raises one of
`taskmq.errors.TransportError` and has changed nothing. All methods are blocking, safe to call
from several threads at once, and take the time from the transport's `Clock`.

The guarantees, each checked by ``taskmq.testing.conformance``:

* at most one holder of a job at a time; a job is reservable again once its lease has run out;
* a settled job is never delivered again, and settling twice changes nothing;
* counters are raised, durably, before the worker sees the delivery;
* strict priority over all queues asked for, FIFO within one queue and priority, weighted turns
  between queues whose heads have the same priority;
* state, result, dead letter, workflow progress and acknowledgement are one atomic step;
* a failure is never reported as success.

Rules that all stores follow:

* *Order.* Within one exchange, settlements come first, in their order, then maintenance, then
  the reservation. A settlement counts although its lease has run out, unless a worker reserved or
  took back the job since; so does `Reserver.extend`.
* *Position.* `RetryLater` and `Defer.behind` move a job to the end of the store's sequence, so
  jobs that keep retrying cannot starve the others. Delayed, released, reclaimed and replayed jobs
  keep their place.
* *Size.* A reservation ends early once its envelopes reach about `MAX_BATCH_BYTES`;
  `Exchange.next_due_at` is then the present.
* *Visibility.* ``visible_at`` is the later of now and ``eta`` at enqueue and when dependencies
  are met; now + delay after `RetryLater`, `Nack`, `Defer`; now after unpark and replay; the lease's
  end after a reclaim, or now if that is earlier; unchanged by `Release`. A job is reservable from
  ``visible_at`` on, expired from ``expires_at`` on, and a lease is over from ``lease_until`` on:
  each instant included.
* *Maintenance.* It reclaims expired leases first and drops expired jobs then. Jobs that
  expire in one step, or are revoked in one call, all end so, although one may wait for another.
* *Stopping.* A running job that was revoked never goes back to its queue: a retry, nack, defer,
  release or reclaim makes it REVOKED. A success stays a success.
* *Repeating.* A settlement of the kind that took effect, with its token, is ``REPEATED`` until
  the job is reserved again; another kind is ``LEASE_LOST``, as is any for a deleted job. Tokens
  of a job are never used twice, not after a replay either.
* *Parking.* ``parked_reason`` and ``parked_at`` stay from the first park until the delivery ends
  in any other way than a further park, or the job ends.
* *Failure.* ``JobRecord.failure`` is that of the last attempt that reported one; a success and a
  replay clear it; a dead letter that nobody reported (worker_lost, parked too long) leaves it.
* *History.* One entry each for a retry, nack, reclaim, death and replay; ``event`` is the value of
  the `taskmq.states.Event`, ``attempt`` the one that ended, ``detail`` a description (the
  reason, for a death). A nack or reclaim that reaches the limit is entered only as ``dead``;
  one that ends a job asked to stop is not entered, nor is any other revocation or expiry.
* *Dependencies.* ``pending`` counts distinct jobs. A job whose dependency has failed already is
  stored SKIPPED. A dependency that is unknown is refused (`UnknownDependency`). Deleting a job
  that others wait for (`purge`) skips them. What dependencies hand over belongs to the dependent:
  it outlives them and any retention, until the dependent succeeded or is deleted, so that it is
  there for a reclaim, a replay, and a dependent that waits again. After a replay, one waits again
  only if none of its other dependencies is lost.
* *Conditions.* `Envelope.run_if` says when a job with dependencies runs. It decides when the last
  of them has ended; with ``succeeded``, at the first one that is lost. A replayed dead letter is
  awaited again by waiting dependents, and by those that were skipped because of it.
* *Failing fast.* Where a job with ``Envelope.fail_fast`` becomes FAILED or EXPIRED, all others of
  its workflow are revoked in the same step (``revoked_by`` ``workflow``), except those whose
  ``run_if`` is not ``succeeded``. Those that wait for it are SKIPPED.
* *Spawning.* The jobs of `Ack.spawn` and `Delegate.jobs` are stored as by an enqueue, before the
  job itself ends, whatever the capacity of their queue; an id that is stored already stays as it
  is.
* *Delegating.* A job that delegates is WAITING for one job, as if it depended on it, without an
  expiry. If that succeeds, it has succeeded with the same result, and does not run; if that is
  lost, or not there, it is SKIPPED, and waits again if that is replayed. Asked to stop, it is
  REVOKED and nothing is stored. What the other one spawns is awaited by those that wait for this
  one (and not by this one itself), through any number of jobs that have delegated.
* *Keys.* A key stands for its job for ``key_ttl`` seconds from the enqueue, whatever becomes of
  the job; only `purge` frees keys early. What counts as the same is `taskmq.envelope.fingerprint`.
* *Limits.* A job that one of its limits keeps from running is held, in its state: it spends no
  delivery, and whatever is not under that limit is reserved in the same exchange. What counts for
  a concurrency limit are leases; for a rate, reservations, less those released. Whoever follows
  (by priority, turn and place) does so in the step that makes room, in every queue where jobs are
  held. `Envelope.limits` are asked in order; a job that one refuses takes nothing from another.
* *Pauses.* A paused queue is like one whose quota is 0: nothing of it is reserved, and it leaves
  nothing waiting. All else goes on: jobs are stored, settled, extended, revoked, reclaimed and
  expire.
* *Pausing workflows.* From the step that pauses one, none of its jobs is reserved, whenever and by
  whomever they are stored: those that are ready are held, as if behind a limit, once they are
  about to be reserved, and until then count as ready. What leases them goes on. The step that ends
  the pause gives them their places back. A pause is forgotten with the last job of its workflow.
* *Fairness.* In a queue and priority with an `Envelope.fair`, jobs are reserved by start-time fair
  queueing over its keys; those without one are a key of their own, and those that were there
  before the first come first. A job that moves to the end gets a new turn of its key; one that
  never ran costs its key nothing.
* *Replacing.* A replacement envelope brings its task, queue, priority, expiry, ack policy,
  ceiling, limits and result settings (in another queue or priority it has no turn); id, key,
  dependencies and visibility stay as they are.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol, runtime_checkable

import msgspec

from .envelope import Sealed
from .model.deliveries import (
    MAX_BATCH_BYTES,
    MAX_TEXT,
    MAX_YIELDS,
    MOST_READIED,
    Ack,
    DeadLetter,
    Defer,
    Delegate,
    Delivery,
    Enqueued,
    Exchange,
    Expire,
    LeaseStatus,
    Nack,
    Release,
    Reservation,
    RetryLater,
    Revoke,
    Settled,
    Settlement,
)
from .model.documents import Document, DocumentChange
from .records import (
    JobFilter,
    JobRecord,
    MaintenanceReport,
    PausedQueue,
    PausedWorkflow,
    QueueStats,
    Reclaimed,
    WorkerRecord,
)

__all__ = [
    "MAX_BATCH_BYTES",
    "MAX_TEXT",
    "MAX_YIELDS",
    "MOST_READIED",
    "WITHOUT_LUA",
    "Ack",
    "Capabilities",
    "DeadLetter",
    "DeadLetters",
    "Defer",
    "Delegate",
    "Delivery",
    "Documents",
    "Enqueued",
    "Exchange",
    "Expire",
    "JobStore",
    "LeaseStatus",
    "Listener",
    "Nack",
    "NamedLeases",
    "Producer",
    "QueueControl",
    "Release",
    "ReopenSpec",
    "Reservation",
    "Reserver",
    "RetryLater",
    "Revoke",
    "Settled",
    "Settlement",
    "TransactionalDocuments",
    "TransactionalProducer",
    "Transport",
    "WorkerRegistry",
    "WorkflowControl",
    "known_capabilities",
    "reopen_specs",
]

WITHOUT_LUA = (
    "Lua scripts are off: no rate or concurrency limits, queue capacity, fair queueing or workflow "
    "pauses"
)
"""The limitation of a Redis store without scripts. Refusals name it as their cause."""


class Capabilities(msgspec.Struct, frozen=True, kw_only=True):
    """The features that a store supports. They select the conformance tests that apply.

    ``limitations`` describes what is missing; ``taskmq status`` prints it.
    """

    durable: bool
    """Enqueued jobs survive the exit of every process."""
    shared: bool
    """Several processes may use it at once."""
    global_priority: bool = True
    fifo: bool = True
    weighted_turns: bool = True
    dependencies: bool = True
    workflows: bool = False
    """Conditions, spawning and delegating (`Envelope.run_if`, `Ack.spawn`, `Delegate`)."""
    wakeups: bool = True
    """A listener wakes without polling at a fixed interval."""
    limits: bool = True
    """Holds jobs behind rate and concurrency limits (`Envelope.limits`)."""
    capacity: bool = True
    """Enforces `Sealed.capacity`."""
    fair_turns: bool = True
    """Supports fair queueing between keys (`Envelope.fair`)."""
    workflow_pauses: bool = False
    """Pauses workflows (`WorkflowControl`)."""
    transactional: bool = False
    """Stores jobs within a transaction of the caller's (`TransactionalProducer`)."""
    limitations: tuple[str, ...] = ()


class Listener(Protocol):
    """Wakes a thread when the store may have changed: new work, a finished job, or a new
    `Exchange.next_due_at`.

    Call ``clear()``, read the store, and ``wait`` if there is nothing to do. A change after the
    clear ends the wait at once, so none is missed. Wake-ups may be spurious.
    """

    def clear(self) -> None:
        """Forget what was signalled so far."""

    def wait(self, timeout: float | None) -> bool:
        """Block until something may have changed (true) or ``timeout`` seconds passed (false)."""

    def call_back(self, on_change: Callable[[], None]) -> bool:
        """Call ``on_change`` once when a wait would end, or at once if it would end now.

        The callback can run in any thread or signal handler, so it must not block, raise or use the
        store. Return false if callbacks are unavailable; the caller must then use `wait`.
        """

    def wake(self) -> None:
        """End a wait, now or the next one. Safe from any thread and from a signal handler."""

    def close(self) -> None: ...


@runtime_checkable
class Producer(Protocol):
    def enqueue(self, sealed: Sequence[Sealed]) -> list[Enqueued]:
        """Store jobs atomically, in order. With a durable store, they are durable on return.

        An envelope with ``after`` starts in WAITING. Its dependencies are anywhere in the same
        batch or already stored; one that has succeeded counts as met. The caller must ensure that
        there is no cycle.

        An id that is already stored is left unchanged (``created=False``), so a call can be
        repeated after an ambiguous failure. If a ``key`` belongs to a job with the same task and
        arguments, that job's id is returned.

        `Sealed.capacity` limits the ready, delayed and held jobs of the queue, not those that wait
        for dependencies. Over the limit, the call raises `QueueFull`, or dead-letters the oldest
        ready jobs of the lowest priority (reason ``queue_full``) if there are enough besides the
        new ones. Also raises `IdempotencyConflict`, `UnknownDependency`, `StoreFull` and
        `TransportUnavailable`.
        """


@runtime_checkable
class TransactionalProducer(Protocol):
    """Implemented by stores that share a database with the application
    (`Capabilities.transactional`)."""

    def enqueue_within(self, sealed: Sequence[Sealed], connection: object) -> list[Enqueued]:
        """`Producer.enqueue` inside the open transaction of the caller's connection.

        A commit makes the jobs durable and wakes listeners; a rollback discards them. Also raises
        `ConfigError` if the connection is to another database or is in autocommit mode.
        """


@runtime_checkable
class TransactionalDocuments(Protocol):
    """Optional for a `TransactionalProducer`: keeps a workflow's plan in the same transaction."""

    def create_within(self, changes: Sequence[DocumentChange], connection: object) -> None:
        """Create documents that do not exist yet, inside the caller's open transaction."""


@runtime_checkable
class Reserver(Protocol):
    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        """Apply settlements and reserve new jobs in one atomic step.

        A rejected settlement (`Settled.LEASE_LOST`) does not fail the others. If there is a
        reservation, even with ``limit`` 0, the store first makes due jobs visible, reclaims expired
        leases in these queues, and drops expired jobs. A reclaim adds 1 to ``reclaims``; at
        ``max_deliveries``, or at once for ``ack="on_receipt"``, the job becomes a dead letter with
        reason ``worker_lost``. Each job ended this way is reported once: in `Exchange.dropped`, by
        `Transport.maintain` or by `WorkerRegistry.reclaim`.
        """

    def reserve(self, reservation: Reservation) -> Sequence[Delivery]:
        """The deliveries of an exchange without settlements."""

    def settle(self, settlements: Sequence[Settlement]) -> Sequence[Settled]:
        """The outcomes of an exchange without a reservation."""

    def extend(self, deliveries: Sequence[Delivery], lease: float) -> list[LeaseStatus]:
        """Let each lease end ``lease`` seconds from now, where it is still current."""

    def check(self, deliveries: Sequence[Delivery]) -> list[LeaseStatus]:
        """Return the status that `extend` would, without extending. Read-only."""

    def listen(
        self, queues: Sequence[str] = (), jobs: Sequence[str] = (), kinds: Sequence[str] = ()
    ) -> Listener:
        """A listener for new work on queues, for the end of jobs, and for writes to documents of
        some kinds."""


@runtime_checkable
class JobStore(Protocol):
    def get(self, job_ids: Sequence[str]) -> list[JobRecord | None]:
        """Each job, in order; ``None`` for an id that the store does not know."""

    def find(self, filter: JobFilter) -> list[JobRecord]:
        """Jobs that match, in the store's sequence, at most ``filter.limit``."""

    def revoke(
        self, job_ids: Sequence[str], *, terminate: bool = False, by: str = ""
    ) -> list[bool]:
        """Revoke jobs. Return false for each that is finished or unknown.

        A job that has not started becomes REVOKED and its dependents are skipped. A running job is
        asked to stop (``cancel_requested``), or with ``terminate`` to be killed; a later revoke
        does not undo that. The store keeps ``by`` and the time of the first revoke until the job is
        replayed or deleted (`JobRecord.revoked_by`).
        """

    def forget(self, job_ids: Sequence[str]) -> int:
        """Delete finished jobs (not dead letters) with their results; how many there were."""

    def stats(self, queues: Sequence[str] | None = None) -> list[QueueStats]:
        """Depths, by queue name. ``None``: every queue with a job that is unfinished or dead."""

    def purge(self, queue: str) -> int:
        """Delete what waits in a queue (ready, delayed, parked) and free its keys; how many
        there were. Running jobs and those that wait for dependencies stay, except that jobs
        which wait for a deleted one are skipped."""


@runtime_checkable
class DeadLetters(Protocol):
    def replay(self, job_ids: Sequence[str], envelopes: Mapping[str, Sealed]) -> list[bool]:
        """Queue dead letters again under their own id: attempt 1, counters 0, history kept.

        ``envelopes`` replaces the envelope of some, and with it queue, priority and expiry (edit
        and replay). False for an id that is
        no dead letter. Dependents that were skipped because of it wait again.
        """

    def bury(self, job_ids: Sequence[str]) -> int:
        """Delete dead letters permanently. Return the count."""


@runtime_checkable
class WorkerRegistry(Protocol):
    def register(self, worker: WorkerRecord) -> None:
        """Store a worker's record; this is also its heartbeat.

        A delayed record of a predecessor with the same name is ignored
        (`WorkerRecord.is_superseded_by`). Otherwise another worker would find the predecessor dead
        and reclaim the successor's jobs.
        """

    def deregister(self, worker_id: str) -> None: ...

    def reclaim(self, worker: WorkerRecord) -> Reclaimed:
        """Reclaim the jobs of a worker known to be dead, without waiting for its leases, and delete
        its record.

        The jobs count a reclaim and are visible at once. Nothing happens unless the stored record
        has the same ``started_at``, ``pid`` and ``process``, because several callers may race and a
        successor may have the same name.
        """

    def workers(self) -> list[WorkerRecord]:
        """Every worker that registered and did not leave, by id; stale ones included, until
        `maintain` drops those that have been silent for a day."""

    def unpark(self, tasks: Sequence[str]) -> int:
        """Make parked jobs of these tasks visible at once; how many there were."""


@runtime_checkable
class NamedLeases(Protocol):
    def acquire(self, name: str, owner: str, ttl: float) -> bool:
        """Take or renew the named lease for ``ttl`` seconds; false if another owner has it."""

    def surrender(self, name: str, owner: str) -> bool:
        """Give a named lease up; false if ``owner`` does not hold it."""


@runtime_checkable
class QueueControl(Protocol):
    """Pauses queues. A pause is stored, so it also applies to workers that start later."""

    def pause(self, queue: str, *, by: str, reason: str = "") -> bool:
        """Stop reservations from a queue. Return false, and change nothing, if it is already
        paused."""

    def resume(self, queue: str) -> bool:
        """Resume a queue and wake its listeners. Return false if it was not paused."""

    def paused(self) -> list[PausedQueue]:
        """Every paused queue, by name."""


@runtime_checkable
class WorkflowControl(Protocol):
    """Pauses workflows. A pause is stored."""

    def pause_workflow(self, workflow: str, *, by: str, reason: str = "") -> bool:
        """Stop reservations of a workflow's jobs. Return false, and change nothing, if it is
        already paused or has no stored job."""

    def resume_workflow(self, workflow: str) -> bool:
        """Resume a workflow and wake the listeners of its queues. Return false if it was not
        paused."""

    def paused_workflows(self) -> list[PausedWorkflow]:
        """Every paused workflow, by id."""


@runtime_checkable
class Documents(Protocol):
    """Small documents, addressed by kind and name, as durable as the store."""

    def documents(self, kind: str, names: Sequence[str] | None = None) -> list[Document]:
        """The documents of a kind, sorted by name; only those in ``names``, if given."""

    def write(self, changes: Sequence[DocumentChange]) -> list[bool]:
        """Compare-and-swap each document in one step, and return which writes succeeded. A conflict
        does not affect the other writes. Wakes the listeners of their kinds."""


@runtime_checkable
class Transport(
    Producer,
    Reserver,
    JobStore,
    DeadLetters,
    WorkerRegistry,
    NamedLeases,
    QueueControl,
    WorkflowControl,
    Documents,
    Protocol,
):
    """The complete interface of a store."""

    @property
    def capabilities(self) -> Capabilities: ...

    def maintain(self, limit: int = 1000) -> MaintenanceReport:
        """Maintenance, at most ``limit`` jobs of each kind: take back ended leases, drop
        expired jobs, dead-letter jobs parked for too long, delete what is past its retention,
        drop the entries of workers that were silent for a day.
        Any process may call it at any time, several at once too."""

    def close(self) -> None:
        """Release connections; nothing is lost. Closing twice is allowed."""


def known_capabilities(transport: Transport) -> Capabilities:
    """The capabilities without a connection to the store, for callers that must not block.

    A transport that has to ask its server offers an optional attribute of this name. Until it has
    asked, that may promise too much; `Producer.enqueue` then refuses what it cannot do.
    """
    return getattr(transport, "known_capabilities", None) or transport.capabilities


ReopenSpec = tuple[str, Any]
"""``module:function`` and its one argument, in plain values: it opens a store a second time."""


def reopen_specs(transport: object) -> list[ReopenSpec]:
    """How another process opens the stores that hold this transport's leases.

    A transport says so with an optional method of this name. Without it the list is empty.
    """
    specs = getattr(transport, "reopen_specs", None)
    return [] if specs is None else list(specs())

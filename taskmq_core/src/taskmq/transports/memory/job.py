"""One stored job: its columns, and the values that are made from them."""

from __future__ import annotations

from typing import TypeVar

import msgspec

from taskmq.codec import Payload
from taskmq.jobs.envelope import AckPolicy, Envelope, RunIf, Sealed
from taskmq.jobs.limits import Limit
from taskmq.records import Failure, Held, HistoryEntry, JobRecord, Loss
from taskmq.states import Event, JobState
from taskmq.transport import Delivery, LeaseStatus
from taskmq.transports._fair import Turn

__all__ = ["Edge", "Job", "lease_status"]

J = TypeVar("J", bound="Job")

MAX_HISTORY = 20
MAX_DETAIL = 500


class Edge(msgspec.Struct, gc=False):
    """The outcome of one dependency, stored in the dependent."""

    met: bool = False
    result: Payload | None = None
    loss: Loss | None = None


class Job(msgspec.Struct, kw_only=True, gc=False):
    """A row of the store. `transport.py` says what each operation does to it.

    Redis without Lua stores these fields by name: do not rename one or change its default.
    """

    id: str
    sequence: int
    state: JobState
    enqueued_at: float
    visible_at: float
    eta: float | None
    key: str | None
    workflow: str | None
    edges: dict[str, Edge]  # by dependency id
    pending: int  # edges that are not met
    run_if: RunIf
    fail_fast: bool
    takes_results: bool = True
    # Fields from the envelope, which a retry or replay may replace
    data: bytes = b""
    task: str = ""
    queue: str = ""
    priority: int = 0
    expires_at: float | None = None
    ack: AckPolicy = "on_success"
    max_deliveries: int = 5
    store_result: bool = True
    result_ttl: float = 0.0
    limits: tuple[Limit, ...] = ()
    # Fields that change as the job runs
    delegated_to: str | None = None
    blocked_by: str | None = None  # the lost dependency that last kept it skipped
    attempt: int = 1
    deliveries: int = 0
    reclaims: int = 0
    yields: int = 0
    token: int = 0
    settled_as: str | None = None  # the class of the settlement that ended this token's delivery
    started_at: float | None = None
    finished_at: float | None = None
    lease_until: float | None = None
    worker: str | None = None
    cancel_requested: bool = False
    terminate_requested: bool = False
    revoked_by: str | None = None
    revoked_at: float | None = None
    parked_reason: str | None = None
    parked_at: float | None = None
    park_ttl: float | None = None
    result: Payload | None = None
    failure: Failure | None = None
    dead_reason: str | None = None
    history: list[HistoryEntry] = []
    turn: Turn | None = None  # in a line that has turns
    held: bool = False
    gate: str | None = None  # its lane's gate, or the one it runs under; see `_gates`

    @classmethod
    def new(cls: type[J], sealed: Sealed, sequence: int, now: float) -> J:
        """A newly enqueued job."""
        envelope = sealed.envelope
        edges = {dependency.job: Edge() for dependency in envelope.after}
        job = cls(
            id=envelope.id,
            sequence=sequence,
            state=JobState.WAITING if edges else JobState.QUEUED,
            enqueued_at=now,
            visible_at=now,
            eta=envelope.eta,
            key=envelope.key,
            workflow=envelope.workflow,
            edges=edges,
            pending=len(edges),
            run_if=envelope.run_if,
            fail_fast=envelope.fail_fast,
            takes_results=envelope.takes_results,
        )
        job.visible_at = job.earliest(now)
        job.describe(envelope, sealed.data)
        return job

    def describe(self, envelope: Envelope, data: bytes) -> None:
        """Copy the replaceable fields from an envelope."""
        if (self.queue, self.priority) != (envelope.queue, envelope.priority):
            self.turn = None
        self.data = data
        self.task = envelope.task
        self.queue = envelope.queue
        self.priority = envelope.priority
        self.expires_at = envelope.expires_at
        self.ack = envelope.ack
        self.max_deliveries = envelope.max_deliveries
        self.store_result = envelope.store_result
        self.result_ttl = envelope.result_ttl
        self.limits = envelope.limits

    def earliest(self, now: float) -> float:
        """The earliest time at which its ``eta`` lets it run."""
        return now if self.eta is None else max(now, self.eta)

    @property
    def waiting_since(self) -> float:
        """The time from which a ready job ages."""
        if self.gate is None or not self.gate.startswith("rate:"):
            return self.visible_at
        return self.enqueued_at if self.started_at is None else self.started_at

    def add_history(self, event: Event, now: float, detail: str = "") -> None:
        """Append the end of the current attempt to the history."""
        entry = HistoryEntry(
            at=now,
            event=event.value,
            attempt=self.attempt,
            detail=detail[:MAX_DETAIL],
            worker=self.worker or "",
        )
        self.history = [*self.history, entry][-MAX_HISTORY:]

    def store_success(self, result: Payload | None) -> None:
        """Store the result of a success, and drop the data that was needed only to run."""
        self.result = result if self.store_result else None
        self.failure = None
        self.data = b""
        for edge in self.edges.values():
            edge.result = edge.loss = None

    def reset_for_replay(self, now: float) -> None:
        """Reset a dead letter for a replay, keeping its history and position."""
        self.attempt, self.deliveries, self.reclaims, self.yields = 1, 0, 0, 0
        self.started_at = self.finished_at = self.worker = None
        self.failure = self.dead_reason = None
        self.clear_revocation()
        self.visible_at = now

    def clear_revocation(self) -> None:
        self.cancel_requested = self.terminate_requested = False
        self.revoked_by = self.revoked_at = None

    def delivery(self) -> Delivery:
        """The delivery of the reservation that was just made."""
        results = {id: e.result for id, e in self.edges.items() if e.result is not None}
        losses = {id: e.loss for id, e in self.edges.items() if e.loss is not None}
        return Delivery(
            job_id=self.id,
            queue=self.queue,
            priority=self.priority,
            envelope=self.data,
            token=self.token,
            attempt=self.attempt,
            deliveries=self.deliveries,
            reclaims=self.reclaims,
            yields=self.yields,
            lease_until=self.lease_until or 0.0,
            parked_at=self.parked_at,
            inputs=results if self.edges else None,
            losses=losses or None,
        )

    @property
    def delivery_size(self) -> int:
        """The bytes of its envelope and inputs."""
        results = (edge.result for edge in self.edges.values())
        return len(self.data) + sum(len(result.data) for result in results if result is not None)

    def refund_turn(self) -> None:
        """Do not charge the fair key of a job that never ran."""
        if self.turn is not None:
            self.turn = self.turn._replace(key=None)

    @property
    def place(self) -> int:
        """Its sort key among ready jobs: by rank, then in store order."""
        return self.sequence if self.turn is None else (self.turn.rank << 64) + self.sequence

    @property
    def holder(self) -> Limit | None:
        """The limit that keeps it from running."""
        return next((limit for limit in self.limits if self.held and limit.gate == self.gate), None)

    @property
    def is_suspended(self) -> bool:
        """Whether the job waits in a step, if it is delayed. See `JobRecord.has_suspended`."""
        has_suspended = self.deliveries >= self.attempt + self.reclaims
        return has_suspended and self.state is JobState.QUEUED and self.parked_at is None

    def record(self, held: Held | None = None) -> JobRecord:
        """The job's public record."""
        return JobRecord(
            id=self.id,
            task=self.task,
            queue=self.queue,
            state=self.state,
            priority=self.priority,
            attempt=self.attempt,
            deliveries=self.deliveries,
            reclaims=self.reclaims,
            max_deliveries=self.max_deliveries,
            enqueued_at=self.enqueued_at,
            visible_at=self.visible_at,
            envelope=self.data,
            expires_at=self.expires_at,
            started_at=self.started_at,
            finished_at=self.finished_at,
            lease_until=self.lease_until,
            worker=self.worker,
            result=self.result,
            failure=self.failure,
            dead_reason=self.dead_reason,
            parked_reason=self.parked_reason,
            parked_at=self.parked_at,
            cancel_requested=self.cancel_requested,
            revoked_by=self.revoked_by,
            revoked_at=self.revoked_at,
            pending=self.pending,
            workflow=self.workflow,
            delegated_to=self.delegated_to,
            held=held,
            history=tuple(self.history),
        )


def lease_status(job: Job | None, delivery: Delivery) -> LeaseStatus:
    """Whether a delivery still holds its job, and whether the job was asked to stop."""
    if job is None or job.state is not JobState.RUNNING or job.token != delivery.token:
        return LeaseStatus.LOST
    if job.terminate_requested:
        return LeaseStatus.TERMINATE_REQUESTED
    return LeaseStatus.CANCEL_REQUESTED if job.cancel_requested else LeaseStatus.HELD

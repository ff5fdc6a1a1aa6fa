"""The model's expected state of a job, and its comparison with a stored record."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field

from taskmq.codec import Payload
from taskmq.jobs.envelope import Envelope, RunIf, Sealed
from taskmq.records import Held, JobRecord
from taskmq.states import TERMINAL, Event, JobState, next_state
from taskmq.transport import Delivery, Settlement

from .rules import Rule

__all__ = ["UNSTARTED", "Edge", "Job", "Turn"]

UNSTARTED = frozenset({JobState.QUEUED, JobState.RETRYING})
MAX_HISTORY = 20


@dataclass(slots=True)
class Edge:
    """The state and result of one dependency."""

    met: bool = False
    result: Payload | None = None
    loss: JobState | None = None
    """The state in which it ended without success, if the dependent's ``run_if`` allows that."""
    optional: bool = False
    """The store may lack the result: the dependency finished earlier and did not store it."""


@dataclass(frozen=True, slots=True)
class Turn:
    """A job's share in weighted fair queuing, from ``rank`` to ``end`` in virtual time.

    ``key`` is the fairness key that is charged for it, if any.
    """

    rank: int
    end: int
    key: str | None


@dataclass(slots=True)
class Job:
    """The expected state of one job, written from the transport contract, not from any store.

    Every assignment sets ``changed``, so that unchanged jobs need not be compared field by field
    again.
    """

    sequence: int
    id: str
    sealed: Sealed
    state: JobState
    visible_at: float
    eta: float | None
    edges: dict[str, Edge]
    submitted: int = 0
    """Its first ``sequence``."""
    run_if: RunIf = "succeeded"
    delegated_to: str | None = None
    attempt: int = 1
    deliveries: int = 0
    reclaims: int = 0
    yields: int = 0
    tokens: list[int] = field(default_factory=list)
    lease_until: float | None = None
    worker: str | None = None
    settled_as: type[Settlement] | None = None
    cancel_requested: bool = False
    terminate_requested: bool = False
    parked_reason: str | None = None
    parked_at: float | None = None
    park_ttl: float = 0.0
    finished_at: float | None = None
    dead_reason: str | None = None
    has_failure: bool = False
    """Whether the stored record must have a ``failure``."""
    result: Payload | None = None
    history: int = 0
    failed_fast: bool = False
    """Its workflow has failed fast. If its lease expired in the same step, the store may have
    requested cancellation before or after reclaiming it.
    """
    turn: Turn | None = None
    revoked_by: str | None = None
    revoked_at: float | None = None
    changed: bool = True

    def __setattr__(self, name: str, value: object) -> None:
        object.__setattr__(self, name, value)
        if name != "changed":
            object.__setattr__(self, "changed", True)

    @property
    def envelope(self) -> Envelope:
        return self.sealed.envelope

    @property
    def subqueue(self) -> tuple[str, int]:
        """The queue and priority that it waits in."""
        return self.sealed.envelope.queue, self.sealed.envelope.priority

    @property
    def position(self) -> tuple[int, int]:
        """Its sort key within its subqueue."""
        return (0 if self.turn is None else self.turn.rank), self.sequence

    @property
    def is_running(self) -> bool:
        return self.state is JobState.RUNNING

    @property
    def ordered_key(self) -> tuple[str, str] | None:
        """The key and the parent of its ordered limit."""
        return next(
            ((each.key, each.parent) for each in self.envelope.limits if each.ordered), None
        )

    @property
    def is_holding_letter(self) -> bool:
        """Whether it is a dead letter that keeps its ordered key."""
        return self.state is JobState.FAILED and any(each.hold for each in self.envelope.limits)

    @property
    def token(self) -> int | None:
        """The token of the latest delivery."""
        return self.tokens[-1] if self.tokens else None

    @property
    def pending(self) -> int:
        return sum(not edge.met for edge in self.edges.values())

    @property
    def losses(self) -> dict[str, str]:
        """The final states of the dependencies that did not succeed, by job id."""
        return {name: edge.loss.value for name, edge in self.edges.items() if edge.loss}

    @property
    def expires_at(self) -> float | None:
        """A job that has delegated does not expire."""
        return None if self.delegated_to else self.envelope.expires_at

    @property
    def is_retained(self) -> bool:
        """Whether the store must keep the job after it succeeds."""
        return self.envelope.result_ttl > 0

    def is_ready(self, now: float) -> bool:
        return self.state in UNSTARTED and self.visible_at <= now

    def is_expired(self, now: float) -> bool:
        return self.expires_at is not None and self.expires_at <= now

    def is_held(self, now: float) -> bool:
        """Whether it has an unexpired lease."""
        return self.state is JobState.RUNNING and (self.lease_until or 0.0) > now

    # -- transitions ---------------------------------------------------------------------------

    def transition(self, event: Event, now: float) -> None:
        """Change state according to the transition table."""
        state = next_state(self.state, event)
        if state is None:
            raise AssertionError(f"the model moves {self.id} from {self.state} by {event.value}")
        self.state = state
        if state is not JobState.RUNNING:
            self.lease_until = None
        if state in TERMINAL:
            self.finished_at = now
            self.unpark()

    def unpark(self) -> None:
        self.parked_reason = self.parked_at = None

    def add_history_entry(self) -> None:
        self.history = min(MAX_HISTORY, self.history + 1)

    def redirect(self, sealed: Sealed) -> None:
        """Replace the envelope. Moving to another subqueue clears the turn."""
        subqueue = self.subqueue
        self.sealed = sealed
        if self.subqueue != subqueue:
            self.turn = None

    def record_revocation(self, by: str, now: float) -> None:
        """Record who revoked the job, unless it was revoked before."""
        if self.revoked_at is None:
            self.revoked_by, self.revoked_at = by, now

    # -- comparison with the store -------------------------------------------------------------

    def differences(self, record: JobRecord) -> Iterator[tuple[Rule, str]]:
        """Yield the differences between a stored record and the expected state."""
        if record.state is not self.state:
            yield "state", f"is {record.state}, should be {self.state}"
            return
        for name in ("attempt", "deliveries", "reclaims"):
            if getattr(record, name) != getattr(self, name):
                yield "counters", _mismatch(name, getattr(record, name), getattr(self, name))
        for name, expected in self._columns().items():
            if getattr(record, name) != expected:
                yield "answer", _mismatch(name, getattr(record, name), expected)
        if record.held is not None:
            yield from self._hold_differences(record.held)
        if self.state is JobState.FAILED:
            yield from self._dead_letter_differences(record)
        elif abs(len(record.history) - self.history) > self.failed_fast:
            yield "answer", _mismatch("entries of history", len(record.history), self.history)

    def _columns(self) -> dict[str, object]:
        envelope = self.envelope
        columns: dict[str, object] = {
            "task": envelope.task,
            "queue": envelope.queue,
            "priority": envelope.priority,
            "expires_at": self.expires_at,
            "delegated_to": self.delegated_to,
            "max_deliveries": envelope.max_deliveries,
            "envelope": b"" if self.state is JobState.SUCCEEDED else self.sealed.data,
            "result": self.result if envelope.store_result else None,
            "lease_until": self.lease_until,
            "finished_at": self.finished_at,
            "dead_reason": self.dead_reason,
            "parked_reason": self.parked_reason,
            "parked_at": self.parked_at,
            "revoked_by": self.revoked_by,
            "revoked_at": self.revoked_at,
        }
        if not (self.failed_fast and self.state is JobState.REVOKED):
            columns["cancel_requested"] = self.cancel_requested
        if not envelope.limits:
            columns["held"] = None
            if self.state in UNSTARTED:
                columns["visible_at"] = self.visible_at
        if self.state is JobState.RUNNING:
            columns["worker"] = self.worker
        if self.state is JobState.WAITING:
            columns["pending"] = self.pending
        return columns

    def _hold_differences(self, held: Held) -> Iterator[tuple[Rule, str]]:
        if self.state not in UNSTARTED:
            yield "limit", f"is held while it is {self.state}"
        if held.limit not in self.envelope.limits:
            yield "limit", f"is held by {held.limit}, which it does not have"

    def _dead_letter_differences(self, record: JobRecord) -> Iterator[tuple[Rule, str]]:
        if len(record.history) != self.history:
            expected = f"{self.history} entries of history"
            yield "dead-letter", f"has {len(record.history)} entries of history, not {expected}"
        if not record.dead_reason:
            yield "dead-letter", "has no reason"
        if not record.envelope:
            yield "dead-letter", "has lost its payload"
        if self.has_failure and record.failure is None:
            yield "dead-letter", "has lost its failure"

    def delivery_differences(self, delivery: Delivery) -> Iterator[tuple[Rule, str]]:
        """Yield the differences between a new delivery and the expected state."""
        for name in ("attempt", "deliveries", "reclaims", "yields"):
            if getattr(delivery, name) != getattr(self, name):
                text = _mismatch(name, getattr(delivery, name), getattr(self, name))
                yield "counters", f"was delivered with {text}"
        found = (delivery.queue, delivery.priority, delivery.parked_at, delivery.lease_until)
        expected = (self.envelope.queue, self.envelope.priority, self.parked_at, self.lease_until)
        if found != expected:
            fields = "queue, priority, parked, lease"
            yield "answer", f"was delivered with {fields} {found}, not {expected}"
        if delivery.envelope != self.sealed.data:
            yield "lost", "was delivered with another envelope"
        inputs = delivery.inputs or {}
        results = {name: edge.result for name, edge in self.edges.items() if edge.result}
        needed = {name for name in results if not self.edges[name].optional}
        if not inputs.items() <= results.items() or not needed <= inputs.keys():
            yield "dependencies", f"was delivered with {delivery.inputs}, not {results}"
        losses = {name: loss.state for name, loss in (delivery.losses or {}).items()}
        if losses != self.losses:
            yield "dependencies", f"was delivered with losses {losses}, not {self.losses}"


def _mismatch(name: str, found: object, expected: object) -> str:
    return f"has {name} {found!r}, should have {expected!r}"

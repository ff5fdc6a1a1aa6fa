"""The stored form of a job's steps, signals and outcomes: MessagePack, in the job's documents."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Literal

import msgspec

from taskmq.codec import CIPHERTEXT, Payload
from taskmq.errors import DecryptionError
from taskmq.jobs.documents import job_kind
from taskmq.jobs.ids import new_id
from taskmq.records import Loss
from taskmq.transport import Documents

__all__ = [
    "OUTCOME",
    "SIGNAL",
    "ChildOutcome",
    "Item",
    "Kind",
    "Records",
    "SentSignal",
    "Shape",
    "Step",
    "encode",
    "outcome_name",
    "read",
]

Kind = Literal["step", "sleep", "wait", "run", "iterate"]
SIGNAL, OUTCOME = "signal:", "outcome:"
"""The prefixes of the documents that others add to a job. Steps are named after their `Kind`."""


class Item(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An unfinished item of an iteration: a hash of it, or the keys of its rows and their types."""

    has_steps: bool = False
    inputs: bytes = b""
    keys: Payload | None = None
    types: Any = None


class Shape(msgspec.Struct, frozen=True, array_like=True):
    """The type that a wait accepts; see `taskmq.transport.documents.signal_types`."""

    kind: str
    parts: tuple[Shape, ...] = ()
    values: tuple[Any, ...] = ()
    """The values of a literal, or the names of an object's fields."""
    required: tuple[str, ...] = ()


class Step(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One recorded operation. ``number`` is its place in the order of recording."""

    kind: Kind
    name: str
    number: int
    at: float
    is_done: bool = False
    """A sleep or a run may have ended without it, as its deadline or its outcome shows."""
    value: Payload | None = None
    """The value of a step, or the cursor of an iteration."""
    count: int = 0
    """The finished items of an iteration."""
    until: float | None = None
    """The deadline of a sleep or a wait."""
    clock_offset: float | None = None
    """The store's time minus that of the host which has set ``until``; ``None`` if unknown."""
    names: tuple[str, ...] = ()
    """The signals that a wait accepts."""
    expects: Shape | None = None
    is_cancelled: bool = False
    """Whether the job was last suspended without this wait, as after it has lost a race."""
    signal: str | None = None
    """The document of the signal that a wait has consumed; ``None`` after a timeout."""
    children: tuple[str, ...] = ()
    tasks: tuple[str, ...] = ()
    """The task of each child, or the one that all have."""
    outcome: str | None = None
    """The id of the outcome that ends a run, skips a sleep, or lists an iteration's rows."""
    inputs: bytes | None = None
    """A hash of the arguments, or of an iteration's last finished item. Empty if there is nothing
    to compare, and ``None`` in records of version 0.2.0."""
    is_concurrent: bool = False
    """Whether another thread or asyncio task had used a step before."""
    has_handles: bool = False
    """Whether ``value`` has job handles; see `taskmq.steps.handles`."""
    error: str | None = None
    """Why the children of a run were not stored."""
    types: Any = None
    """The types of an iteration's cursor; see `taskmq.steps.cursors`."""
    by_key: bool = False
    """Whether an iteration's cursor is the sort key of a query's row."""
    item: Item | None = None
    """The item that an iteration was working on."""
    state: Payload | None = None
    """An iteration's ``state=`` after its finished items; see `taskmq.steps.state_values`."""
    changed_states: dict[str, Payload] | None = None
    """The states that a step or an inner loop has changed, by the key of their iteration."""

    @property
    def is_waiting(self) -> bool:
        """Whether it is a wait for a signal that the job is still in."""
        return self.kind == "wait" and not (self.is_done or self.is_cancelled)

    @property
    def wait_id(self) -> str:
        """Tells a wait from the job's other waits, also from deleted ones."""
        return f"{self.number}-{round(self.at * 1000)}"


class SentSignal(msgspec.Struct, frozen=True, omit_defaults=True):
    """A signal. ``order`` is the sender's time in nanoseconds. ``value`` is ``None`` once it was
    consumed and its wait is no longer recorded."""

    name: str
    order: int
    value: Payload | None
    wait: str | None = None
    """The `Step.wait_id` of the only wait that may take it."""
    is_refused: bool = False
    """Whether that wait has failed on its value. It is kept, since a deploy may mend the type."""

    def is_for(self, wait: Step) -> bool:
        return self.name in wait.names and self.wait in (None, wait.wait_id)


class ChildOutcome(msgspec.Struct, frozen=True):
    """How a child ended: with a result, if it keeps one, or without success."""

    result: Payload | None = None
    loss: Loss | None = None


class Records(msgspec.Struct):
    """All documents of one job, by name."""

    steps: dict[str, Step] = {}
    signals: dict[str, SentSignal] = {}
    """In the order in which they were sent."""
    outcomes: dict[str, list[ChildOutcome]] = {}

    def outcome_of(self, step: Step) -> list[ChildOutcome] | None:
        """The outcome of a run or of a skipped sleep, if it has arrived."""
        return self.outcomes.get(outcome_name(step.outcome or ""))

    def unconsumed_signals(self) -> dict[str, SentSignal]:
        """The signals that no wait has taken, oldest first."""
        taken = {step.signal for step in self.steps.values()}
        return {key: each for key, each in self.signals.items() if each.value and key not in taken}

    def open_waits(self) -> list[Step]:
        """The waits that have neither ended nor a signal to take, oldest first."""
        signals = [each for each in self.unconsumed_signals().values() if not each.is_refused]
        waits = (step for step in self.steps.values() if step.is_waiting)
        found = []
        for wait in sorted(waits, key=lambda step: step.number):
            if answer := next((each for each in signals if each.is_for(wait)), None):
                signals.remove(answer)
            else:
                found.append(wait)
        return found

    def rename_signal(self, document: str, signal: SentSignal) -> dict[str, bytes | None]:
        """Replace a signal, and return the changes to store. Its document's name becomes free, so
        that its sender can correct it under the same key."""
        renamed = SIGNAL + new_id()
        del self.signals[document]
        self.signals[renamed] = signal
        return {renamed: encode(signal), document: None}

    def awaited_children(self) -> list[str]:
        """The children of the runs that have no outcome yet."""
        runs = (step for step in self.steps.values() if step.children)
        return [child for run in runs if self.outcome_of(run) is None for child in run.children]

    def documents_of(self, keys: Iterable[str]) -> list[str]:
        """The documents of these steps, with their outcomes."""
        keys = list(keys)
        outcomes = (outcome_name(self.steps[key].outcome or "") for key in keys)
        return [*keys, *(name for name in outcomes if name in self.outcomes)]


encode = msgspec.msgpack.Encoder().encode
_decode_step = msgspec.msgpack.Decoder(Step).decode
_decode_signal = msgspec.msgpack.Decoder(SentSignal).decode
_decode_outcome = msgspec.msgpack.Decoder(list[ChildOutcome]).decode


def outcome_name(outcome_id: str) -> str:
    """The name of an outcome's document."""
    return OUTCOME + outcome_id


def read(store: Documents, job_id: str) -> Records:
    """Load a job's documents in one round trip. Raises `TransportError` and `DecryptionError`."""
    records, signals = Records(), {}
    for document in store.documents(job_kind(job_id)):
        if document.data.startswith(CIPHERTEXT):
            raise DecryptionError
        if document.name.startswith(SIGNAL):
            signals[document.name] = _decode_signal(document.data)
        elif document.name.startswith(OUTCOME):
            records.outcomes[document.name] = _decode_outcome(document.data)
        else:
            records.steps[document.name] = _decode_step(document.data)
    for key, step in records.steps.items():
        if step.signal is not None and step.signal not in signals:  # the store has lost data
            records.steps[key] = msgspec.structs.replace(step, is_done=False, signal=None)
    records.signals = dict(sorted(signals.items(), key=lambda item: item[1].order))
    return records

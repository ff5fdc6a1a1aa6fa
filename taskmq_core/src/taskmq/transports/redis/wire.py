"""Encode script arguments and decode replies as MessagePack.

Redis's MessagePack library has no binary type, so bytes are sent as strings. Binary values in a
reply are returned beside the MessagePack value, not inside it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from taskmq.codec import Payload
from taskmq.jobs.envelope import DAY, Envelope, Sealed, fingerprint
from taskmq.jobs.limits import Limit
from taskmq.records import Failure, Held, HistoryEntry, JobRecord, WorkerRecord
from taskmq.states import JobState
from taskmq.transports._fair import UNIT
from taskmq.transports._unique import after_id, deadline_text, entry_name

from .shared_results import WORKER_MARK

__all__ = [
    "Arguments",
    "decode_stored",
    "encode",
    "encode_record",
    "entry_of",
    "fields_of",
    "packed",
    "payload_of",
    "raw_bytes",
    "record_from_reply",
    "records_of",
    "replacement_of",
    "run_of",
    "stored_form_of",
]


Arguments = dict[str, Any]

encode = msgspec.msgpack.Encoder().encode
_encode_json = msgspec.json.Encoder().encode
_decode_failure = msgspec.json.Decoder(Failure).decode


def raw_bytes(data: bytes) -> msgspec.Raw:
    """Encode bytes as a MessagePack string."""
    size = len(data)
    if size < 1 << 16:
        return msgspec.Raw(b"\xda" + size.to_bytes(2, "big") + data)
    return msgspec.Raw(b"\xdb" + size.to_bytes(4, "big") + data)


# -- jobs, as they are stored --------------------------------------------------------------------


class Fields(msgspec.Struct, omit_defaults=True, gc=False):
    """The record fields that come from the envelope. Default values are omitted."""

    id: str
    queue: str
    task: str
    priority: int = 0
    eta: float | None = None
    expires_at: float | None = None
    on_receipt: bool = False
    max_deliveries: int = 5
    drops_result: bool = False
    result_ttl: float = DAY
    key: str | None = None
    workflow: str | None = None
    limits: tuple[Limit, ...] | None = None
    run_if: str | None = None
    fail_fast: bool = False
    ignores_results: bool = False


class Stored(Fields, omit_defaults=True, gc=False, kw_only=True):
    """The whole job, as readers need it."""

    id: str = ""
    seq: int = 0
    state: str = "QUEUED"
    enqueued_at: float = 0.0
    sent_at: float | None = None
    visible_at: float = 0.0
    attempt: int = 1
    deliveries: int = 0
    reclaims: int = 0
    token: int = 0
    started_at: float | None = None
    finished_at: float | None = None
    lease_until: float | None = None
    worker: str | None = None
    dead_reason: str | None = None
    parked_reason: str | None = None
    parked_at: float | None = None
    cancel_requested: bool = False
    terminate_requested: bool = False
    revoked_by: str | None = None
    revoked_at: float | None = None
    pending: int = 0
    delegated_to: str | None = None
    held: bool = False
    gate: str | None = None


decode_stored = msgspec.msgpack.Decoder(Stored).decode
_decode_history = msgspec.msgpack.Decoder(tuple[HistoryEntry, ...]).decode


def fields_of(envelope: Envelope) -> Fields:
    """The record fields of an envelope."""
    return Fields(
        envelope.id,
        envelope.queue,
        envelope.task,
        envelope.priority,
        envelope.eta,
        envelope.expires_at,
        envelope.ack == "on_receipt",
        envelope.max_deliveries,
        not envelope.store_result,
        envelope.result_ttl,
        envelope.key,
        envelope.workflow,
        envelope.limits or None,
        None if envelope.run_if == "succeeded" else envelope.run_if,
        envelope.fail_fast,
        not envelope.takes_results,
    )


def entry_of(sealed: Sealed) -> Arguments:
    """Encode a new job for intake.lua."""
    envelope = sealed.envelope
    entry: Arguments = {"job": fields_of(envelope), "data": raw_bytes(sealed.data)}
    if envelope.after:
        entry["after"] = list(dict.fromkeys(dependency.job for dependency in envelope.after))
    if envelope.key is not None:
        entry["key_print"] = raw_bytes(fingerprint(envelope))
        entry["key_ttl"] = envelope.key_ttl
    if (unique := envelope.unique) is not None:
        entry["unique"] = {
            "name": entry_name(envelope.task, unique),
            "deadline": raw_bytes(deadline_text(unique)),
            "until_finished": unique.until == "finished",
            "excluded": dict.fromkeys(unique.excluded, True),
            "after_id": unique.debounce and after_id(sealed),
        }
    if envelope.fair is not None:
        entry["fair"] = (envelope.fair.key, max(1, round(UNIT / envelope.fair.weight)))
    if sealed.capacity is not None:
        entry["capacity"] = (sealed.capacity.limit, sealed.capacity.overflow == "drop_oldest")
    return entry


def replacement_of(sealed: Sealed | None) -> tuple[Any, ...]:
    """The record fields and bytes of a replacement envelope."""
    return () if sealed is None else (fields_of(sealed.envelope), raw_bytes(sealed.data))


# -- replies -------------------------------------------------------------------------------------


def packed(payload: Payload) -> msgspec.Raw:
    """Encode a result for storage."""
    return raw_bytes(stored_form_of(payload))


def stored_form_of(payload: Payload) -> bytes:
    """The reverse of `payload_of`."""
    return payload.codec.encode() + b"\0" + payload.data


def payload_of(data: bytes) -> Payload:
    """Decode a stored result."""
    codec, _, value = data.partition(b"\0")
    return Payload(codec.decode(), value)


def records_of(columns: Sequence[Any]) -> list[JobRecord | None]:
    """The records in the answer of a script."""
    ids, jobs, envelopes, results, failures, histories, held = columns
    envelopes, results = (column or [None] * len(ids) for column in (envelopes, results))
    holders: Mapping[int, int | bytes] = dict(zip(held[::2], held[1::2], strict=True))
    return [
        None
        if job is None
        else _record(id.decode(), job, envelope, result, failure, history, holders.get(place, 0))
        for place, (id, job, envelope, result, failure, history) in enumerate(
            zip(ids, jobs, envelopes, results, failures, histories, strict=True), 1
        )
    ]


def _record(
    job_id: str,
    data: bytes,
    envelope: bytes | None,
    result: bytes | None,
    failure: bytes | None,
    history: bytes | None,
    holder: int | bytes,
) -> JobRecord:
    job = decode_stored(data)
    return JobRecord(
        id=job_id,
        task=job.task,
        queue=job.queue,
        state=JobState(job.state),
        priority=job.priority,
        attempt=job.attempt,
        deliveries=job.deliveries,
        reclaims=job.reclaims,
        max_deliveries=job.max_deliveries,
        enqueued_at=job.enqueued_at if job.sent_at is None else job.sent_at,
        visible_at=job.visible_at,
        envelope=envelope or b"",
        expires_at=job.expires_at,
        started_at=job.started_at,
        finished_at=job.finished_at,
        lease_until=job.lease_until,
        worker=job.worker,
        result=None if result is None else payload_of(result),
        failure=None if failure is None else _decode_failure(failure),
        dead_reason=job.dead_reason,
        parked_reason=job.parked_reason,
        parked_at=job.parked_at,
        cancel_requested=job.cancel_requested,
        revoked_by=job.revoked_by,
        revoked_at=job.revoked_at,
        pending=job.pending,
        workflow=job.workflow,
        delegated_to=job.delegated_to,
        held=_held(job, holder),
        history=() if history is None else _decode_history(history),
    )


def _held(job: Stored, holder: int | bytes) -> Held | None:
    """``holder`` is a number of running jobs, or the id of the first job of an ordered key."""
    if not job.held or not job.limits:
        return None
    if isinstance(holder, bytes):
        return Held(limit=job.limits[0], waits_for=holder.decode() or None)
    # If none of its limits matches, it is held because its workflow is paused.
    own = (each for each in job.limits if each.gate == job.gate)
    return next((Held(limit=limit, running=holder) for limit in own), None)


def record_from_reply(job_id: str, word: bytes) -> JobRecord | None:
    """The record of a succeeded job, from a notification by exchange_one.lua.

    ``None`` if the notification only says that the job has ended.
    """
    if not word:
        return None
    end = 4 + int.from_bytes(word[:4], "big")
    record = _record(job_id, word[4:end], None, word[end:] or None, None, None, 0)
    return record if record.state is JobState.SUCCEEDED else None


# -- workers -------------------------------------------------------------------------------------


def run_of(worker: WorkerRecord) -> str:
    """A single-line value that identifies one run of a worker."""
    return _encode_json((worker.id, worker.started_at, worker.pid, worker.process)).decode()


def encode_record(worker: WorkerRecord) -> str:
    """A worker's entry."""
    return _encode_json(worker).decode().removesuffix("}") + WORKER_MARK

"""Progress that running jobs report, kept as one document per job."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from taskmq.codec import CodecRegistry, Payload
from taskmq.jobs.argument_reprs import envelope_for_masking
from taskmq.jobs.documents import EARLY_OUTCOME_KIND, Document, DocumentChange
from taskmq.jobs.envelope import Envelope
from taskmq.jobs.ids import new_id, random_bits
from taskmq.transport import Transport
from taskmq.transport.job_states import states_of

__all__ = ["KIND", "Progress", "Report", "copy_for_masking", "delete", "load", "prune", "save"]

KIND = "progress"
KEPT_FOR = 600.0
"""Seconds for which the progress of a finished job stays readable, at least."""
MAX_ARGUMENT_BYTES = 4096
PAGE = 1000
PRUNE_CHANCE_BITS = 10
"""A job's first report also prunes old reports, once in ``2 ** PRUNE_CHANCE_BITS`` jobs."""
PRUNE_LEASE = "taskmq:prune-progress"
"""Pruning reads every report, so the fleet does it at most once in `KEPT_FOR`."""


class Progress(msgspec.Struct, frozen=True):
    """A job's last progress report, with its attempt and time (epoch seconds).

    ``dict(progress)`` gives its fields. It can be a FastAPI response, or a pydantic model's field.
    """

    state: str
    meta: Any
    attempt: int
    at: float

    def __iter__(self) -> Iterator[tuple[str, Any]]:
        return iter(msgspec.structs.asdict(self).items())

    @classmethod
    def __get_pydantic_core_schema__(cls, source: object, handler: object) -> object:
        return _pydantic_schema(cls)


class Report(msgspec.Struct, frozen=True):
    """`Progress` as it is stored. A report outlives a success, which deletes the job's arguments,
    so ``envelope`` has a copy by which its secrets are masked."""

    job_id: str
    state: str
    meta: Payload
    attempt: int
    at: float
    deliveries: int = 0
    envelope: bytes = b""
    revision: str = ""
    """Of its document; by default a new one."""
    replaces: str | None = None
    """The revision of the same run's last report. If that is the stored one, no read is needed."""


def copy_for_masking(envelope: Envelope) -> bytes:
    """The value of `Report.envelope`; empty if the arguments are too large."""
    size = len(memoryview(envelope.args)) + len(memoryview(envelope.kwargs))
    return envelope_for_masking(envelope) if size <= MAX_ARGUMENT_BYTES else b""


def save(store: Transport, report: Report) -> None:
    """Replace the job's report, unless a later delivery has written it. Raises `TransportError`."""
    data, revision = msgspec.json.encode(report), report.revision or new_id()
    change = DocumentChange(
        kind=KIND, name=report.job_id, data=data, revision=revision, expected=report.replaces
    )
    while not store.write([change])[0]:
        old = store.documents(KIND, [report.job_id])
        if old and _is_superseded(store, report, old[0]):
            return
        change = msgspec.structs.replace(change, expected=old[0].revision if old else None)
    # Workers that exit before their first periodic prune must not let reports pile up.
    may_prune = change.expected is None and random_bits(PRUNE_CHANCE_BITS) == 0
    if may_prune and store.acquire(PRUNE_LEASE, new_id(), KEPT_FOR):
        prune(store, report.at)


def _is_superseded(store: Transport, report: Report, stored: Document) -> bool:
    if msgspec.json.decode(stored.data, type=Report).deliveries <= report.deliveries:
        return False
    (job,) = store.get([report.job_id])  # a replay, or a new job with this id, counts from 1 again
    return job is not None and job.deliveries > report.deliveries


def load(store: Transport, codecs: CodecRegistry, job_id: str) -> Progress | None:
    """The job's last report, if there is one. Raises `TransportError` and `DecodeError`."""
    found = store.documents(KIND, [job_id])
    if not found:
        return None
    report = msgspec.json.decode(found[0].data, type=Report)
    return Progress(report.state, codecs.decode(report.meta), report.attempt, report.at)


def delete(store: Transport, job_id: str) -> None:
    """Delete the job's report, if there is one."""
    _delete(store, store.documents(KIND, [job_id]))


def prune(store: Transport, now: float) -> None:
    """Delete the reports of jobs that are gone, or finished more than `KEPT_FOR` ago, and the
    early outcomes that a killed worker has left of them."""
    found = [*store.documents(KIND), *store.documents(EARLY_OUTCOME_KIND)]
    for start in range(0, len(found), PAGE):
        page = found[start : start + PAGE]
        jobs = states_of(store, [each.name for each in page])
        stale = [
            each
            for each, job in zip(page, jobs, strict=True)
            if job is None or (job.finished_at is not None and job.finished_at < now - KEPT_FOR)
        ]
        _delete(store, stale)


def _delete(store: Transport, documents: Sequence[Document]) -> None:
    if documents:
        store.write([_deletion(each) for each in documents])


def _deletion(stored: Document) -> DocumentChange:
    return DocumentChange(
        kind=stored.kind, name=stored.name, data=None, revision=new_id(), expected=stored.revision
    )


def _pydantic_schema(kind: type) -> object:
    """It accepts an instance or a dict, and writes a dict."""
    from pydantic_core import core_schema as schema  # only pydantic asks for it

    fields = schema.typed_dict_schema(
        {
            "state": schema.typed_dict_field(schema.str_schema()),
            "meta": schema.typed_dict_field(schema.any_schema()),
            "attempt": schema.typed_dict_field(schema.int_schema()),
            "at": schema.typed_dict_field(schema.float_schema()),
        }
    )
    return schema.no_info_wrap_validator_function(
        lambda value, check: value if isinstance(value, kind) else kind(**check(value)),
        fields,
        serialization=schema.plain_serializer_function_ser_schema(dict, return_schema=fields),
    )

"""The secrets that a succeeded job repeats in its result, steps or output.

A success deletes the arguments by which a reader would know them. So the worker leaves the repeated
parts in a header of the job's record, which stores no secret that the job has not stored itself.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from taskmq.codec import Payload
from taskmq.jobs.envelope import try_load
from taskmq.jobs.kept_arguments import JSON_CODECS
from taskmq.records import JobRecord
from taskmq.transport import Transport
from taskmq.transport.job_states import states_of

__all__ = [
    "REPEATED",
    "RepeatedSecrets",
    "flagged",
    "is_flagged",
    "repeated_by",
    "repeated_in",
    "unflagged",
]

REPEATED = "taskmq.secrets"
"""The header."""
FLAG = b"\n"
"""Marks a JSON result that repeats a secret. Its dependents read the header only then."""


class RepeatedSecrets(msgspec.Struct, frozen=True, omit_defaults=True):
    texts: list[str] = []
    has_secrets: bool = False
    """Whether the job had any, repeated or not."""
    rules: list[str] | None = None
    """The secret parameters that the worker knew, and whether it had a hook. A reader may know
    more. ``None`` if the steps and the output could not be searched."""


def repeated_in(envelope: bytes) -> RepeatedSecrets | None:
    """The header of a stored envelope, if it has a valid one."""
    loaded = try_load(envelope) if REPEATED.encode() in envelope else None
    try:
        return msgspec.convert(loaded and loaded.headers.get(REPEATED), RepeatedSecrets | None)
    except msgspec.ValidationError:
        return None


def repeated_by(store: Transport, jobs: Iterable[JobRecord | None]) -> set[str]:
    """The texts of these jobs, and of the jobs that replaced them. Raises `TransportError`."""
    level, texts, seen = list(filter(None, jobs)), set[str](), set[str]()
    while level:
        found = filter(None, (repeated_in(job.envelope) for job in level))
        texts.update(text for each in found for text in each.texts)
        ids = sorted({job.delegated_to for job in level if job.delegated_to} - seen)
        seen.update(ids)
        level = list(filter(None, states_of(store, ids, with_envelopes=True))) if ids else []
    return texts


def flagged(result: Payload | None) -> Payload | None:
    """The same value, with `FLAG` if it is JSON."""
    if result is None or result.codec not in JSON_CODECS:
        return result
    # The reader of a Celery result with children expects its closing brace to be the last byte.
    end = b"}" if result.data.endswith(b"}") else b""
    return Payload(result.codec, result.data.removesuffix(end) + FLAG + end)


def is_flagged(result: Payload) -> bool:
    return FLAG in result.data[-2:]


def unflagged(result: Payload) -> bytes:
    """The JSON of a result, without `FLAG`."""
    return result.data[:-2] + result.data[-2:].replace(FLAG, b"")

"""Prepare the end of a job's output for its page: bounded, masked, and only JSON."""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import groupby

from taskmq.errors import DecodeError, DecryptionError
from taskmq.transport import Transport
from taskmq.transport.documents import output_batches
from taskmq.transport.documents.output_batches import Batch, EncodedChunk
from taskmq.transport.output import output_of

from .masking.redaction import JSON_CODECS, Redaction

__all__ = ["ShownOutput", "ShownRun", "shown_output"]

MAX_BATCHES = 2000
"""At least the last 100 seconds of a job that emits without a pause."""
MAX_BYTES = 100_000


@dataclass(frozen=True)
class ShownRun:
    """The chunks of one run. Text is joined, and any other value is a line of JSON."""

    run: int
    attempt: int
    text: str


@dataclass(frozen=True)
class ShownOutput:
    """``note`` says why ``runs`` is empty or incomplete."""

    runs: list[ShownRun]
    note: str = ""


def shown_output(store: Transport, job_id: str, redaction: Redaction) -> ShownOutput | None:
    """``None`` if the job has emitted nothing. Raises `TransportError`."""
    try:
        batches = _last_batches(store, job_id) if store.capabilities.output else []
    except DecryptionError:
        return ShownOutput([], "The output is encrypted with a key that the dashboard lacks.")
    except DecodeError:
        return ShownOutput([], "The stored output is damaged.")
    if not batches:
        return None
    if redaction.lacks_repeated_secrets:
        return ShownOutput([], "Hidden: it may repeat arguments that are no longer stored.")
    runs = [
        ShownRun(run, attempt, _text((each for one in own for each in one.chunks), redaction))
        for (run, attempt), own in groupby(batches, lambda batch: (batch.run, batch.attempt))
    ]
    return ShownOutput(runs, "Earlier output is not shown." if batches[0].number else "")


def _last_batches(store: Transport, job_id: str) -> list[Batch]:
    """The reads grow, so that large batches are not fetched in thousands."""
    read, count = output_of(store).read_output, 1
    while True:
        batches = list(map(output_batches.decode, read([(job_id, -count)], count)[0].batches))
        if not batches:
            return []
        size = batches[-1].total_bytes - batches[0].total_bytes
        if len(batches) < count or size >= MAX_BYTES or count >= MAX_BATCHES:
            return [
                each for each in batches if batches[-1].total_bytes - each.total_bytes < MAX_BYTES
            ]
        count = min(8 * count, MAX_BATCHES)


def _text(chunks: Iterable[EncodedChunk], redaction: Redaction) -> str:
    """Text is masked after it is joined, because a secret may span several chunks. The hook gets
    each part as a ``result``."""
    parts = []
    for is_text, values in groupby(map(_value, chunks), lambda value: isinstance(value, str)):
        for value in ["".join(map(str, values))] if is_text else values:
            shown = redaction.value("result", value)
            if isinstance(shown, str):
                parts.append(redaction.secrets.mask_edges(shown))
            else:
                parts.append(json.dumps(shown, ensure_ascii=False, default=str))
    return "\n".join(parts).encode(errors="backslashreplace").decode()  # for a lone surrogate


def _value(chunk: EncodedChunk) -> object:
    codec, data = chunk
    try:
        return json.loads(data) if codec in JSON_CODECS else f"({len(data):,} bytes of {codec})"
    except (ValueError, RecursionError):
        return "(not valid JSON)"

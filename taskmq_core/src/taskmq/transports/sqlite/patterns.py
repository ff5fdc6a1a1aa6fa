"""Store the parts that a batch's envelopes share only once, outside the job rows.

Every change rewrites a job's whole row, so shorter rows are faster. An envelope is ``head``, the
job's id, ``middle``, the job's own part, and ``tail``. The parts are compared byte by byte, so any
envelope is returned exactly as it was given.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from itertools import groupby
from operator import itemgetter
from typing import NamedTuple

from taskmq.jobs.envelope import Envelope

from .rows import json_of_numbers
from .statements import ENQUEUE
from .statements import RESERVE as SQL

__all__ = ["MIN_JOBS", "Pattern", "split", "store", "whole"]

MIN_JOBS = 16
"""The smallest batch for which a pattern pays off: it adds a page to the commit."""
LOST = b"", b"", b""
_first = itemgetter(0)
ARGS, KWARGS = b'"args":', b',"kwargs":'


class Pattern(NamedTuple):
    """The bytes before the id, between the id and the job's arguments, and after those."""

    head: bytes
    middle: bytes
    tail: bytes


def split(
    first: Envelope, ids: Sequence[str], envelopes: Sequence[bytes]
) -> tuple[Pattern, list[bytes]] | None:
    """The pattern of some envelopes and each one's own part; ``None`` if they share no pattern.

    The pattern is derived from ``first``.
    """
    names = [job_id.encode() for job_id in ids]
    pattern = _pattern_of(first, names[0], envelopes[0])
    if pattern is None:
        return None
    head, middle, tail = pattern
    start, behind = len(head) + len(names[0]) + len(middle), len(tail)
    own = [data[start : len(data) - behind] for data in envelopes]
    # Verify all at once. No rebuilt envelope is shorter than its original, so if the concatenations
    # are equal, each pair is.
    again = [head, b"", middle, b"", tail] * len(own)
    again[1::5], again[3::5] = names, own
    return (pattern, own) if b"".join(again) == b"".join(envelopes) else None


def _pattern_of(first: Envelope, name: bytes, data: bytes) -> Pattern | None:
    found = data.find(name)
    if found < 0:
        return None
    behind_id = found + len(name)
    start = data.find(ARGS, behind_id) + len(ARGS)
    if start < len(ARGS):  # it has no arguments
        return Pattern(data[:found], data[behind_id:], b"")
    end = start + len(bytes(first.args))
    if data.startswith(KWARGS, end):
        end += len(KWARGS) + len(bytes(first.kwargs))
    return Pattern(data[:found], data[behind_id:start], data[end:])


def store(connection: sqlite3.Connection, seq: int, count: int, pattern: Pattern) -> None:
    """Store the pattern of ``count`` jobs, starting at ``seq``."""
    connection.execute(ENQUEUE["insert_pattern"], (seq, seq + count - 1, *pattern))


def whole(
    connection: sqlite3.Connection, parts: Sequence[tuple[int | None, str, bytes]]
) -> list[bytes]:
    """Rebuild envelopes from each job's pattern id (or ``None``), job id and stored part.

    If a pattern is lost, the result is invalid, and the worker reports it.
    """
    seqs = {seq for seq, _, _ in parts if seq is not None}
    if not seqs:
        return [own for _, _, own in parts]
    rows = connection.execute(SQL["patterns"], (json_of_numbers(seqs),)).fetchall()
    patterns = {seq: (head, middle, tail) for seq, head, middle, tail in rows}
    envelopes: list[bytes] = []
    for seq, group in groupby(parts, _first):
        if seq is None:
            envelopes += [own for _, _, own in group]
        else:
            head, middle, tail = patterns.get(seq, LOST)
            envelopes += [
                b"".join((head, job_id.encode(), middle, own, tail)) for _, job_id, own in group
            ]
    return envelopes

"""The stored form of one period: a JSON header line, then the rows as compressed JSON."""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from contextlib import suppress

import msgspec

from taskmq.errors import SchemaMismatch
from taskmq.jobs.documents import Document
from taskmq.transport import Documents

from .figures import Figures, Rows
from .periods import Period

__all__ = ["KIND", "Header", "Stored", "encode", "parse", "read"]

KIND = "history"
FORMAT = 1
UNREADABLE = (msgspec.DecodeError, UnicodeDecodeError, zlib.error)


class Header(msgspec.Struct, kw_only=True):
    """``batches`` are the ids of the latest writes, so that a repeated write adds nothing."""

    format: int = FORMAT
    start: int
    batches: list[str] = []
    total: Figures = msgspec.field(default_factory=Figures)


class _Version(msgspec.Struct):
    format: int


_decode_rows = msgspec.json.Decoder(Rows).decode
_decode_tasks = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_decode_queues = msgspec.json.Decoder(dict[str, Figures]).decode


class Stored(msgspec.Struct):
    """A period as it was read. Rows are decoded on request; damaged ones count as empty."""

    header: Header
    body: bytes = b""

    def rows(self, task: str | None = None) -> Rows:
        with suppress(*UNREADABLE):
            text = zlib.decompress(self.body)
            if task is None:
                return _decode_rows(text)
            if (found := _decode_tasks(text).get(task)) is not None:
                return {task: _decode_queues(found)}
        return {}


def encode(header: Header, rows: Rows) -> bytes:
    return msgspec.json.encode(header) + b"\n" + zlib.compress(msgspec.json.encode(rows))


def parse(document: Document) -> Stored | None:
    """``None`` if it is damaged. Raises `SchemaMismatch` if a newer taskmq wrote it."""
    line, _, body = document.data.partition(b"\n")
    try:
        version = msgspec.json.decode(line, type=_Version).format
        if version > FORMAT:
            raise SchemaMismatch(
                f"the history is stored in format version {version}, and this taskmq reads up to "
                f"version {FORMAT}: upgrade taskmq"
            )
        return Stored(msgspec.json.decode(line, type=Header), body)
    except UNREADABLE:
        return None


def read(store: Documents, periods: Sequence[Period]) -> dict[Period, Stored]:
    """The periods that have figures. Raises `TransportError`."""
    documents = store.documents(KIND, list({each.slot for each in periods}))
    found = {each.name: parse(each) for each in documents}
    return {
        period: stored
        for period in periods
        if (stored := found.get(period.slot)) is not None and stored.header.start == period.start
    }

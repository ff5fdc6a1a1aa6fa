"""Read and write shared documents."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from taskmq.jobs.documents import JOB_REVISION, Document, DocumentChange, job_kind
from taskmq.transport import Delivery

from .server import Server
from .wire import raw_bytes

__all__ = ["checkpoint", "document_of", "read", "stored_form", "wake", "write"]


def read(server: Server, kind: str, names: Sequence[str] | None) -> list[Document]:
    """See `taskmq.transport.Documents.documents`."""
    key = f"documents:{kind}"
    if names is None:
        every = server.ask_pairs(key)
        return [document_of(kind, name.decode(), value) for name, value in sorted(every)]
    wanted = sorted(set(names))
    found = server.ask("HMGET", key, *wanted) if wanted else []
    pairs = zip(wanted, found, strict=True)
    return [document_of(kind, name, value) for name, value in pairs if value is not None]


def document_of(kind: str, name: str, value: bytes) -> Document:
    length, _, rest = value.partition(b":")
    split = int(length)
    revision, data = rest[:split].decode(), rest[split:]
    return Document(kind=kind, name=name, revision=revision, data=data)


def write(server: Server, changes: Sequence[DocumentChange]) -> list[bool]:
    """See `taskmq.transport.Documents.write`."""
    every = [
        (
            change.kind,
            change.name,
            False if change.expected is None else change.expected,
            change.revision,
            *(() if change.data is None else (raw_bytes(change.data),)),
        )
        for change in changes
    ]
    return [bool(each) for each in server.run("write", {"changes": every})]


def stored_form(revision: str, data: bytes) -> bytes:
    """The inverse of `document_of`."""
    encoded = revision.encode()
    return b"%d:%b%b" % (len(encoded), encoded, data)


def checkpoint(server: Server, delivery: Delivery, changes: Mapping[str, bytes | None]) -> int:
    """Run checkpoint.lua."""
    arguments = {"token": delivery.token, "changes": _pairs(changes)}
    return int(server.run("checkpoint", _names(delivery.job_id) | arguments))


def wake(
    server: Server, job_id: str, added: Mapping[str, bytes], options: Mapping[str, object]
) -> bool:
    """Run wake.lua."""
    return bool(server.run("wake", {**_names(job_id), "documents": _pairs(added), **options}))


def _names(job_id: str) -> dict[str, object]:
    return {"id": job_id, "key": f"documents:{job_kind(job_id)}"}


def _pairs(changes: Mapping[str, bytes | None]) -> list[tuple[str, object]]:
    return [
        (name, data is not None and raw_bytes(stored_form(JOB_REVISION, data)))
        for name, data in changes.items()
    ]

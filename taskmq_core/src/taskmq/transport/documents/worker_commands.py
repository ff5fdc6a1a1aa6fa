"""Commands for native workers. Each worker has one document, which it reads at its heartbeats."""

from __future__ import annotations

import msgspec

from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.ids import new_id
from taskmq.records import WorkerRecord
from taskmq.transport import Transport

__all__ = ["META_KEY", "RESIZE", "STOP", "Command", "accepts", "send", "take"]

KIND = "worker_command"
META_KEY = "commands"
"""The key in `WorkerRecord.meta` that lists the commands which the worker accepts."""
STOP, RESIZE = "stop", "resize"


class Command(msgspec.Struct, frozen=True, kw_only=True):
    """``started_at`` identifies the worker's run, so that a successor with its name ignores it."""

    started_at: float
    by: str
    stop: bool = False
    slots: int | None = None


def accepts(worker: WorkerRecord, name: str) -> bool:
    """Whether a worker has announced that it accepts `STOP` or `RESIZE`."""
    return name in worker.meta.get(META_KEY, ())


def send(store: Transport, worker: str, command: Command) -> None:
    """Store a command. It replaces an unread resize, but never an unread stop.

    Also deletes the commands of workers that have gone. Raises `TransportError`.
    """
    is_written = False
    while not is_written:
        pending = {each.name: each for each in store.documents(KIND)}
        earlier = pending.pop(worker, None)
        unread = None if earlier is None else _decoded(earlier.data)
        if unread is not None and unread.stop and unread.started_at == command.started_at:
            return
        change = _change(
            worker, msgspec.json.encode(command), earlier.revision if earlier else None
        )
        registered = {each.id for each in store.workers()}
        gone = [each for name, each in pending.items() if name not in registered]
        deletions = [_change(each.name, None, each.revision) for each in gone]
        is_written = store.write([change, *deletions])[0]


def take(store: Transport, worker: WorkerRecord) -> Command | None:
    """Read and delete a worker's command. Raises `TransportError`."""
    for document in store.documents(KIND, [worker.id]):
        store.write([_change(worker.id, None, document.revision)])
        command = _decoded(document.data)
        if command is not None and command.started_at == worker.started_at:
            return command
    return None


def _change(name: str, data: bytes | None, expected: str | None) -> DocumentChange:
    return DocumentChange(kind=KIND, name=name, data=data, revision=new_id(), expected=expected)


def _decoded(data: bytes) -> Command | None:
    try:
        return msgspec.json.decode(data, type=Command)
    except msgspec.MsgspecError:
        return None

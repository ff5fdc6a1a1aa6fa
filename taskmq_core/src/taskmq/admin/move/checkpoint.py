"""How far a move has come: a document in the target, so that the command can be repeated."""

from __future__ import annotations

import msgspec

from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.ids import new_id
from taskmq.transport import Documents

from .errors import MoveError

__all__ = ["Checkpoint", "CheckpointStore"]

KIND, NAME = "move", "checkpoint"


class Checkpoint(msgspec.Struct, frozen=True, kw_only=True):
    """Positions in the source's sequence, each at most the one before it."""

    sent: int = 0
    """The target may have the jobs up to here."""
    copied: int = 0
    """The target has the jobs up to here."""
    verified: int = 0
    """The jobs up to here may have run in the target, and are never copied again."""
    released: int = 0
    digest: bytes = b""
    """Of the source's jobs up to ``sent``."""
    sections: dict[str, bytes] = {}
    """The digests of the source's other data at the last verification."""


class CheckpointStore:
    """Reads and updates the checkpoint of one target."""

    def __init__(self, target: Documents) -> None:
        self._target = target
        self._revision: str | None = None
        self.current = Checkpoint()
        for document in target.documents(KIND, [NAME]):
            self._revision = document.revision
            try:
                self.current = msgspec.json.decode(document.data, type=Checkpoint)
            except msgspec.DecodeError as error:
                raise MoveError(
                    f"the target's record of an earlier move cannot be read ({error}); repeat the "
                    "move with the taskmq version that began it"
                ) from None

    def update(self, **changes: int | bytes | dict[str, bytes]) -> None:
        """Raises `MoveError` if another process has written the checkpoint since it was read."""
        checkpoint, revision = msgspec.structs.replace(self.current, **changes), new_id()
        if checkpoint == self.current:
            return
        data = msgspec.json.encode(checkpoint)
        change = DocumentChange(
            kind=KIND, name=NAME, data=data, revision=revision, expected=self._revision
        )
        if self._target.write([change]) != [True]:
            raise MoveError(
                "another taskmq move is writing to this target; let it finish, then run this "
                "command again to check the result"
            )
        self.current, self._revision = checkpoint, revision

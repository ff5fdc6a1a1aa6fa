"""Join the chords of stepwise canvases in the job store, when that is the result backend."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from celery import states
from celery._bridge.results import custom_states

from .added_parts import is_added
from .base import BaseBackend, _create_chord_error_with_cause

__all__ = ("StoreChords",)


class Counter(msgspec.Struct):
    """Which parts have finished. Counting a part twice changes nothing."""

    size: int | None = None
    finished: str = "0"
    """A bit for each index of the header, in hexadecimal."""
    added: dict[str, bool] = {}

    @property
    def is_complete(self) -> bool:
        return int(self.finished, 16).bit_count() == self.size and all(self.added.values())


class StoreChords(BaseBackend):
    """The last part sends the body, and only then deletes the chord's state."""

    stores_chord_parts = True

    def _open_chord(self, group_id: str, parts: list[Any], body: Any, **polling: Any) -> None:
        """Nothing to prepare: the first update creates the counter."""

    def reopen_chord(self, group_id: str) -> None:
        """Nothing to reset: a finished chord leaves no state."""

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        self._update(group_id, lambda counter: setattr(counter, "size", chord_size))

    def add_to_chord_once(self, group_id: str, result: Any) -> None:
        self._update(group_id, lambda counter: counter.added.setdefault(result.id, False))

    def on_chord_part_return(self, request: Any, state: Any, result: Any, **kwargs: Any) -> None:
        if not request.group or request.group_index is None:
            return
        part = request.id if is_added(request) else request.group_index
        meta = {"task_id": request.id, "status": state, "result": self.encode_result(result, state)}
        custom_states.write(
            self.app, custom_states.CANVAS, f"{request.group}/{part}", self.encode(meta)
        )

        def count(counter: Counter) -> None:
            if is_added(request):
                counter.added[part] = True
            else:
                counter.finished = f"{int(counter.finished, 16) | 1 << part:x}"

        counter = self._update(request.group, count)
        if counter.is_complete:
            self._join(request, [*range(counter.size or 0), *counter.added])

    def _join(self, request: Any, parts: list[Any]) -> None:
        names = [f"{request.group}/{part}" for part in parts]
        stored = custom_states.read_many(self.app, custom_states.CANVAS, names)
        if len(stored) < len(names):  # a duplicate of this part has just joined the chord
            return
        metas = [self.decode_result(stored[name]) for name in names]
        body = self._signature(request.chord)
        failed = next((meta for meta in metas if meta["status"] in states.PROPAGATE_STATES), None)
        if failed is None:
            self._send_body(body, request.group, [meta["result"] for meta in metas])
        else:
            reason = f"Dependency {failed['task_id']} raised {failed['result']!r}"
            error = _create_chord_error_with_cause(reason, failed["result"])
            self.chord_error_from_stack(body, error)
        custom_states.delete(self.app, custom_states.CANVAS, request.group, *names)

    def _update(self, group_id: str, change: Callable[[Counter], Any]) -> Counter:
        def edit(old: bytes | None) -> bytes:
            counter = msgspec.json.decode(old or b"{}", type=Counter)
            change(counter)
            return msgspec.json.encode(counter)

        return msgspec.json.decode(
            custom_states.update(self.app, custom_states.CANVAS, group_id, edit), type=Counter
        )

"""Read the events that the project's processes append to the ledger file."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass
from pathlib import Path


@dataclass(frozen=True)
class Event:
    kind: str
    """sent, retried, held, finished, result, queued (left in the broker), or foreign."""
    key: str
    """Identifies a task. The tasks of one canvas share the part before the slash."""
    at: float = 0
    host: str = ""
    implementation: str = ""
    queue: str = ""
    value: object = None
    due_at: float = 0

    @property
    def order(self) -> str:
        return self.key.partition("/")[0]


class Ledger:
    def __init__(self, path: Path) -> None:
        path.touch()
        self.path = path
        self._offset = 0
        self._events: list[Event] = []

    def read(self) -> list[Event]:
        """All events so far. A line that is still being written is left for the next call."""
        with self.path.open("rb") as file:
            file.seek(self._offset)
            for line in file:
                if not line.endswith(b"\n"):
                    break
                self._offset += len(line)
                self._events.append(Event(**json.loads(line)))
        return self._events

    def append(self, event: Event) -> None:
        with self.path.open("a") as file:
            print(json.dumps(asdict(event)), file=file)

    def keys(self, kind: str) -> set[str]:
        return {event.key for event in self.read() if event.kind == kind}

    def find(self, kind: str, host: str, start: int) -> Event | None:
        """The host's first event of this kind at or after position `start`."""
        recent = self.read()[start:]
        return next((each for each in recent if (each.kind, each.host) == (kind, host)), None)

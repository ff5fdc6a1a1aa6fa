"""Count the unfinished tasks of the whole deployment, from the ledger."""

import json
import os
from pathlib import Path


class Backlog:
    def __init__(self) -> None:
        self._offset = 0
        self._unfinished: set[str] = set()

    def size(self) -> int:
        with Path(os.environ["SHOP_LEDGER"]).open("rb") as ledger:
            ledger.seek(self._offset)
            lines, newline, _ = ledger.read().rpartition(b"\n")  # the rest is being written
        self._offset += len(lines + newline)
        for event in map(json.loads, lines.splitlines()):
            # Beat records a task only after sending it, so its end can come first.
            if event["kind"] == "sent" and event["host"] != "beat":
                self._unfinished.add(event["key"])
            elif event["kind"] == "finished":
                self._unfinished.discard(event["key"])
        return len(self._unfinished)

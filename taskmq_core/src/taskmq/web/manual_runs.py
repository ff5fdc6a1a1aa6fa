"""Remember the last "Run now" of the schedules that another scheduler runs.

That scheduler's own state is left alone, since a change would move its next run.
"""

from __future__ import annotations

import msgspec

from taskmq.jobs.documents import DocumentChange
from taskmq.jobs.ids import new_id
from taskmq.scheduler import Run
from taskmq.transport import Transport, keeps_jobs

__all__ = ["ManualRuns"]

KIND = "schedule-manual-run"


class ManualRuns:
    """They are kept in the job store, or without one in this process."""

    def __init__(self) -> None:
        self._local: dict[str, Run] = {}

    def read(self, store: Transport) -> dict[str, Run]:
        if not keeps_jobs(store):
            return self._local
        return {x.name: msgspec.json.decode(x.data, type=Run) for x in store.documents(KIND)}

    def note(self, store: Transport, name: str, run: Run, names: set[str]) -> None:
        """Also forgets the schedules that are not among ``names``."""
        if not keeps_jobs(store):
            self._local[name] = run
            return
        known = {each.name: each.revision for each in store.documents(KIND)}
        changes = {**dict.fromkeys(known.keys() - names), name: msgspec.json.encode(run)}
        store.write(
            [
                DocumentChange(
                    kind=KIND, name=each, data=data, revision=new_id(), expected=known.get(each)
                )
                for each, data in changes.items()
            ]
        )

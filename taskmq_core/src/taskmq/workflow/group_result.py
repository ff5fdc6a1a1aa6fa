"""The handle of a submitted group."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, Generic, Literal, overload

from taskmq.base.durations import Duration
from taskmq.base.units import to_seconds
from taskmq.client.results.chain_result import WorkflowHandle
from taskmq.client.results.result import Result, records_of
from taskmq.errors import ResultError, TransportUnavailable
from taskmq.jobs.ids import new_id
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.transport.job_states import PAGE
from taskmq.transport.to_thread import in_thread

from .run import WorkflowRun

__all__ = ["GroupResult"]

MIN_BATCH = 8

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    from taskmq.app import App

    # A default keeps an annotation without brackets valid. `typing` has them from Python 3.13 on.
    R = TypeVar("R", default=Any)
else:
    from typing import TypeVar

    R = TypeVar("R")


class GroupResult(WorkflowHandle, Generic[R]):
    """``results`` are the handles of the members, in order. ``run`` is the workflow, and ``id`` is
    its id. An empty group stores nothing, so its ``run`` is ``None``."""

    def __init__(self, results: list[Result[R]], run: WorkflowRun | None) -> None:
        self.results = results
        self.run = run
        self.id = new_id() if run is None else run.id

    def _stored_form(self) -> tuple[App | None, str | None, list[str]]:
        members = [each.id for each in self.results]
        return (None, None, members) if self.run is None else (self.run.app, self.id, members)

    def __iter__(self) -> Iterator[Result[R]]:
        return iter(self.results)

    def __len__(self) -> int:
        return len(self.results)

    def __getitem__(self, index: int) -> Result[R]:
        return self.results[index]

    def __str__(self) -> str:
        return self.id

    @overload
    def get(
        self, timeout: Duration | None = None, *, propagate: Literal[True] = True
    ) -> list[R]: ...

    @overload
    def get(self, timeout: Duration | None = None, *, propagate: bool) -> list[R | ResultError]: ...

    def get(self, timeout: Duration | None = None, *, propagate: bool = True) -> list[Any]:
        """Wait for the list of results. ``timeout`` is for the whole group; otherwise it behaves
        as `Result.get` of each member in turn."""
        return [
            each._outcome_of(job or each.wait_for_record(left), propagate=propagate)
            for each, job, left in self._in_turn(timeout)
        ]

    async def aget(self, timeout: Duration | None = None) -> list[R]:
        """`get` for asyncio callers."""
        values: list[R] = []
        turns = self._in_turn(timeout)

        def next_unfinished() -> tuple[Result[R], float | None] | None:
            for each, job, left in turns:
                if job is None:
                    return each, left
                values.append(each.value_of(job))
            return None

        while turn := await in_thread(next_unfinished):
            values.append(await turn[0].aget(turn[1]))
        return values

    def with_timeouts(self, timeout: Duration | None) -> Iterator[tuple[Result[R], float | None]]:
        """Each member, with the part of ``timeout`` that is left when the iteration reaches it."""
        start, timeout = time.monotonic(), to_seconds("timeout", timeout)
        for each in self.results:
            yield each, None if timeout is None else max(0.0, timeout - time.monotonic() + start)

    def _in_turn(
        self, timeout: Duration | None
    ) -> Iterator[tuple[Result[R], JobRecord | None, float | None]]:
        """Each member, its record if it has succeeded or failed, and the time that is left.

        Members are read ahead in batches. A batch shrinks to twice the number that the last one
        found finished, so that a slow group is not read over and over.
        """
        finished: dict[str, JobRecord] = {}
        size = PAGE
        for place, (each, left) in enumerate(self.with_timeouts(timeout)):
            if each.id not in finished:
                ids = [
                    one.id for one in self.results[place : place + size] if one.id not in finished
                ]
                found = _finished(each.app, ids)
                finished |= found
                size = min(PAGE, max(MIN_BATCH, 2 * len(found)))
            yield each, finished.pop(each.id, None), left

    def ready(self) -> bool:
        """Whether all members have finished."""
        return all(state in TERMINAL for state in self._states())

    def successful(self) -> bool:
        """Whether all members have succeeded."""
        return self.completed_count() == len(self.results)

    def failed(self) -> bool:
        """Whether a member has failed or was skipped."""
        return any(state in (JobState.FAILED, JobState.SKIPPED) for state in self._states())

    def completed_count(self) -> int:
        """The number of members that have succeeded."""
        return self._states().count(JobState.SUCCEEDED)

    def revoke(self, *, terminate: bool = False) -> int:
        """Revoke all unfinished jobs of the workflow; return their number."""
        return 0 if self.run is None else self.run.cancel(terminate=terminate)

    async def aready(self) -> bool:
        """`ready` for asyncio callers."""
        return await in_thread(self.ready)

    async def asuccessful(self) -> bool:
        """`successful` for asyncio callers."""
        return await in_thread(self.successful)

    async def afailed(self) -> bool:
        """`failed` for asyncio callers."""
        return await in_thread(self.failed)

    async def acompleted_count(self) -> int:
        """`completed_count` for asyncio callers."""
        return await in_thread(self.completed_count)

    async def arevoke(self, *, terminate: bool = False) -> int:
        """`revoke` for asyncio callers."""
        return await in_thread(self.revoke, terminate=terminate)

    def _states(self) -> list[JobState]:
        if self.run is None or not self.results:
            return []
        ids = [each.id for each in self.results]
        records = records_of(self.run.app._runtime, ids, with_values=False)
        return [record.state if record else JobState.UNKNOWN for record in records]


def _finished(app: App, job_ids: list[str]) -> dict[str, JobRecord]:
    """The jobs that have succeeded or failed. In an outage there are none: a wait outlasts it."""
    try:
        jobs = records_of(app._runtime, job_ids, with_values=True)
    except TransportUnavailable:
        return {}
    pairs = zip(job_ids, jobs, strict=True)
    return {
        id: job for id, job in pairs if job and job.state in (JobState.SUCCEEDED, JobState.FAILED)
    }

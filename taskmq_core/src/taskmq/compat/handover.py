"""Read the result of a task that was sent before its app was converted."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from taskmq import App, Result
from taskmq.base.durations import Duration
from taskmq.records import JobRecord
from taskmq.states import JobState
from taskmq.transport import keeps_jobs
from taskmq.transport.documents import workflow_plans
from taskmq.transport.documents.progress import Progress
from taskmq.transport.to_thread import in_thread

from .celery_messages import CeleryMessages, StoredOutcome
from .error_arguments import describe_with_values
from .states import ALL_STATES, FAILURE, RETRY, REVOKED, SUCCESS

__all__ = ["HandoverResult"]

STATES = {
    SUCCESS: JobState.SUCCEEDED,
    FAILURE: JobState.FAILED,
    RETRY: JobState.RETRYING,
    REVOKED: JobState.REVOKED,
}
"""In any other state that a backend holds, the task is running."""
POLL = 0.5
"""Seconds between two reads of a backend, which cannot wake a native caller."""


class HandoverResult(Result[Any]):
    """The handle of an id that belongs to a native job or to a Celery message.

    ``read`` looks the id up in Celery's result backend. It is not called for a native job.
    """

    __slots__ = ("_messages", "_read")

    def __init__(
        self,
        app: App,
        job_id: str,
        messages: CeleryMessages | None,
        read: Callable[[str], StoredOutcome | None],
    ) -> None:
        super().__init__(app, job_id)
        self._messages = messages
        self._read = read

    def _stored(self) -> JobRecord | None:
        return super()._record(with_values=True)  # they tell whose job it is

    def _record(self, *, with_values: bool = False) -> JobRecord | None:
        stored = self._stored()
        if self._is_native(stored):
            return stored
        outcome = self._read(self.id)
        if outcome is None:
            return stored and replace(stored, result=None)
        return self._record_of(outcome)

    @property
    def progress(self) -> Progress | None:
        if self._is_native(self._stored()):
            return super().progress
        outcome = self._read(self.id)
        if outcome is None or outcome.state in ALL_STATES:
            return None
        return Progress(outcome.state, outcome.value, attempt=1, at=0.0)

    def revoke(self, *, terminate: bool = False, by: str | None = None) -> bool:
        if self._messages is None or self._is_native(self._stored()) or self._is_workflow():
            return super().revoke(terminate=terminate, by=by)
        if self.ready():
            return False
        self._messages.revoke(self.id, terminate=terminate)
        return True

    def forget(self) -> bool:
        was_ready = self.ready()
        if self._messages is not None and not self._is_native(self._stored()):
            self._messages.forget(self.id)
        return super().forget() or was_ready

    def wait(self, timeout: Duration | None = None, poll: Duration | None = None) -> JobState:
        return super().wait(timeout, poll if self._is_native(self._stored()) else poll or POLL)

    def wait_for_record(self, timeout: Duration | None = None) -> JobRecord:
        if self._is_native(self._stored()):
            return super().wait_for_record(timeout)
        super().wait(timeout, POLL)
        return self.record or super().wait_for_record(0)

    async def _afinished(self, timeout: float | None) -> JobRecord:
        if self._is_native(await in_thread(lambda: self.app._runtime.job_store.get([self.id])[0])):
            return await super()._afinished(timeout)
        return await in_thread(self.wait_for_record, timeout)

    def _is_workflow(self) -> bool:
        store = self.app._runtime.job_store
        return keeps_jobs(store) and bool(workflow_plans.heads(store, [self.id]))

    def _is_native(self, record: JobRecord | None) -> bool:
        if record is None or self._messages is None:
            return record is not None
        return not self._messages.may_own(record)

    def _record_of(self, outcome: StoredOutcome) -> JobRecord:
        state = STATES.get(outcome.state, JobState.RUNNING)
        failure = None
        if isinstance(outcome.value, BaseException):
            failure = replace(
                describe_with_values(outcome.value), traceback=outcome.traceback or ""
            )
        return JobRecord(
            id=self.id,
            task="",
            queue="",
            state=state,
            priority=0,
            attempt=1,
            deliveries=1,
            reclaims=0,
            max_deliveries=0,
            enqueued_at=0.0,
            visible_at=0.0,
            envelope=b"",
            result=self.app.codecs.encode(outcome.value) if outcome.state == SUCCESS else None,
            failure=failure,
        )

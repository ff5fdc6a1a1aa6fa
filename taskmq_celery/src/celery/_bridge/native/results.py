"""A native `Result` that reads Celery's result backend."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from celery import exceptions
from celery._bridge.results.pickled_values import stores_pickles
from taskmq import App, JobState, Result, Task
from taskmq.base.durations import Duration
from taskmq.base.units import to_seconds
from taskmq.errors import DecodeError
from taskmq.frontend.tasks import timed_out, unreachable
from taskmq.jobs.failures import describe
from taskmq.records import JobRecord
from taskmq.transport.documents.progress import Progress
from taskmq.transport.to_thread import in_thread

from .values import decode_result

if TYPE_CHECKING:
    from taskmq.frontend.output import OutputReader

__all__ = ["CeleryResult"]

STATES = {
    "PENDING": JobState.QUEUED,
    "RECEIVED": JobState.QUEUED,
    "RETRY": JobState.RETRYING,
    "SUCCESS": JobState.SUCCEEDED,
    "FAILURE": JobState.FAILED,
    "REJECTED": JobState.FAILED,
    "REVOKED": JobState.REVOKED,
    "IGNORED": JobState.SKIPPED,
}
"""Any other state is one that a running task gave itself."""


class CeleryResult(Result[Any]):
    """The handle of a job that travels as a Celery message.

    A backend cannot distinguish an unknown id from a waiting job, so both are ``QUEUED``.
    """

    __slots__ = ("async_result",)

    def __init__(self, app: App, async_result: Any, task: Task[..., Any] | None = None) -> None:
        super().__init__(app, async_result.id, task)
        self.async_result = async_result

    def _record(self, *, with_values: bool = False) -> JobRecord:
        result = self.async_result
        state = STATES.get(result.state, JobState.RUNNING)
        error = result.result if state in (JobState.FAILED, JobState.RETRYING) else None
        return JobRecord(
            id=self.id,
            task=self._task.name if self._task else "",
            queue="",
            state=state,
            priority=0,
            attempt=1,
            deliveries=0,
            reclaims=0,
            max_deliveries=0,
            enqueued_at=0.0,
            visible_at=0.0,
            envelope=b"",
            failure=describe(error) if isinstance(error, BaseException) else None,
        )

    @property
    def progress(self) -> Progress | None:
        state = self.async_result.state
        if state in STATES or state == "STARTED":
            return None
        return Progress(state, self.async_result.info, attempt=1, at=0.0)

    def revoke(self, *, terminate: bool = False, by: str | None = None) -> bool:
        self.async_result.revoke(terminate=terminate)
        return True

    def signal(
        self,
        name: str,
        value: object = None,
        *,
        key: str | None = None,
        wait: str | None = None,
        connection: object | None = None,
    ) -> None:
        self.async_result.signal(name, value, key=key, wait=wait, connection=connection)

    def _output_reader(self, after: str | None, timeout: Duration | None) -> OutputReader:
        reader: OutputReader = self.async_result._output_reader(after, timeout, self.get)
        return reader

    def forget(self) -> bool:
        self.async_result.forget()
        return True

    def wait(self, timeout: Duration | None = None, poll: Duration | None = None) -> JobState:
        return self.wait_for_record(timeout).state

    def wait_for_record(self, timeout: Duration | None = None) -> JobRecord:
        timeout = to_seconds("timeout", timeout)
        try:
            self.async_result.get(timeout, propagate=False, disable_sync_subtasks=False)
        except exceptions.TimeoutError as error:
            raise self._timeout_error(error, timeout) from error.__cause__
        return self._record()

    async def _afinished(self, timeout: float | None) -> JobRecord:
        try:
            await self.async_result.aget(timeout, propagate=False, disable_sync_subtasks=False)
        except exceptions.TimeoutError as error:
            raise await in_thread(self._timeout_error, error, timeout) from error.__cause__
        return await in_thread(self._record)

    def _timeout_error(self, error: Exception, timeout: float | None) -> Exception:
        if error.__cause__ is not None:  # an outage
            return unreachable(self.id, timeout, error.__cause__)
        return timed_out(self._record(), timeout)

    def value_of(self, record: JobRecord) -> Any:
        if record.state is not JobState.SUCCEEDED:
            return super().value_of(record)  # Raises the job's error.
        value = self.async_result.result
        try:
            return decode_result(self._task, value)
        except (TypeError, DecodeError):
            if stores_pickles(self.async_result.backend):  # it is the object that was returned
                return value
            raise

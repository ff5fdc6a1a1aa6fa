"""Read the handle of a job or group with the names and values of Celery's ``AsyncResult``."""

from __future__ import annotations

import datetime
import time
from collections.abc import Iterator
from typing import Any, Generic, TypeVar

from taskmq import App, Result
from taskmq.base.worker_names import node_of
from taskmq.errors import JobRevoked, JobSkipped, ResultError, ResultTimeout, UnknownJob, WorkerLost
from taskmq.frontend.workflows import GroupResult
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState

from .all_apps import is_converted
from .exceptions import RETRY_SIGNAL, from_meta, rebuild
from .states import EXCEPTION_STATES, NAMES, NO_STATE, PENDING, RETRY, STARTED
from .usage_warnings import warn_of_form

__all__ = ["CeleryGroupResult", "CeleryResult", "tracks_started"]

H = TypeVar("H", bound=Result[Any] | GroupResult)


def tracks_started(app: App) -> bool:
    """Whether the app has Celery's ``task_track_started``."""
    return is_converted(app) and bool(app.conf.given("task_track_started"))


class _View(Generic[H]):
    """What a handle has under the same names in both libraries."""

    def __init__(self, handle: H) -> None:
        self._handle: H = handle

    def __str__(self) -> str:
        return self.id

    @property
    def id(self) -> str:
        return self._handle.id

    def ready(self) -> bool:
        return self._handle.ready()

    def successful(self) -> bool:
        return self._handle.successful()

    def failed(self) -> bool:
        return self._handle.failed()

    def revoke(self, *, terminate: bool = False) -> None:
        self._handle.revoke(terminate=terminate)


class CeleryResult(_View[Result[Any]]):
    """A `Result` with the attributes of Celery's ``AsyncResult``. Every read asks the store.

    Progress reports appear as custom states, and an unknown id is ``PENDING``. An exception is
    rebuilt if its class is imported.
    """

    _rebuilds_reported_errors = False

    def __init__(self, handle: Result[Any], *, track_started: bool = False) -> None:
        super().__init__(handle)
        self._track_started = track_started or tracks_started(handle.app)

    @property
    def task_id(self) -> str:
        return self.id

    def forget(self) -> None:
        self._handle.forget()

    @property
    def state(self) -> str:
        """Celery's name for the state; while the job runs, the state of its progress report."""
        warn_of_form("result.state")
        record = self._handle._record()
        if record is not None and record.state in TERMINAL:
            return NAMES[record.state]
        return self._unfinished(record)[0]

    @property
    def result(self) -> Any:
        """The return value, the exception, or the metadata of the progress report."""
        warn_of_form("result.result")
        record = self._handle.record
        if record is not None and record.state in TERMINAL:
            return self._outcome(record)
        return self._unfinished(record)[1]

    status = state
    info = result

    @property
    def date_done(self) -> datetime.datetime | None:
        record = self._handle._record()
        finished_at = None if record is None else record.finished_at
        return (
            None
            if finished_at is None
            else datetime.datetime.fromtimestamp(finished_at, datetime.timezone.utc)
        )

    @property
    def traceback(self) -> str | None:
        record = self._handle.record
        if record is not None and record.state is JobState.SKIPPED:
            record = self._culprit(record)
        if record is None or record.state not in (JobState.FAILED, JobState.RETRYING):
            return None
        return record.failure.traceback if record.failure else None

    def get(
        self,
        timeout: float | None = None,
        propagate: bool = True,
        interval: float = 0.5,
        *,
        disable_sync_subtasks: bool = False,
    ) -> Any:
        """Wait for the return value, or raise the task's own exception. An unknown id is looked up
        again every ``interval`` seconds. A task may always wait, whatever ``disable_sync_subtasks``
        is. Raises `ResultTimeout`."""
        return self._value_in(self._wait(timeout or None, interval), propagate)

    wait = get

    def _value_in(self, record: JobRecord, propagate: bool) -> Any:
        outcome = self._outcome(record)
        if propagate and record.state is not JobState.SUCCEEDED:
            raise outcome
        return outcome

    def _wait(self, timeout: float | None, interval: float) -> JobRecord:
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            left = None if deadline is None else max(0.0, deadline - time.monotonic())
            try:
                return self._handle.wait_for_record(left)
            except UnknownJob as error:
                if left == 0:
                    raise ResultTimeout(f"no result after {timeout:g} s: {error}") from None
                time.sleep(interval if left is None else min(interval, left))

    def _unfinished(self, record: JobRecord | None) -> tuple[str, Any]:
        if record is None:
            return PENDING, None
        if record.state in (JobState.RUNNING, JobState.WAITING):
            progress = self._handle.progress
            if progress is not None and progress.attempt == record.attempt:
                is_error = progress.state in EXCEPTION_STATES and self._rebuilds_reported_errors
                state: Any = None if progress.state == NO_STATE else progress.state
                return state, from_meta(progress.meta) if is_error else progress.meta
        task = self._handle.app.tasks.find(record.task)
        is_wanted = task is None or task._taskmq_spec.celery_options.get("track_started", True)
        if record.state is JobState.RUNNING and self._track_started and is_wanted:
            return STARTED, {"hostname": node_of(record.worker or "")}
        if record.state is JobState.RETRYING or record.attempt > 1:
            return RETRY, record.failure and rebuild(record.failure)
        return PENDING, None

    def _outcome(self, record: JobRecord) -> Any:
        if record.state is JobState.SUCCEEDED:
            return None if record.result is None else self._handle.value_of(record)
        if NAMES[record.state] == NAMES[JobState.REVOKED]:
            return JobRevoked(record.state.lower())
        if record.state is JobState.SKIPPED and (culprit := self._culprit(record)):
            return self._outcome(culprit)
        try:
            return self._handle.value_of(record)
        except JobSkipped as error:
            return error
        except ResultError as error:
            if record.failure is None:
                return WorkerLost(str(error)) if record.dead_reason == "worker_lost" else error
            original = rebuild(record.failure)
            if record.failure.type == RETRY_SIGNAL and not str(original):
                original.args = (f"Can't retry {record.task}[{record.id}]",)
            original.__cause__ = error
            return original

    def _culprit(self, skipped: JobRecord) -> JobRecord | None:
        """The job whose failure a skipped job reports, if it is still stored."""
        try:
            self._handle.value_of(skipped)
        except JobSkipped as error:
            if error.culprit:
                return self._handle.app.result(error.culprit).record
        return None


class CeleryGroupResult(_View[GroupResult]):
    """A view of a `GroupResult`."""

    def __iter__(self) -> Iterator[CeleryResult]:
        return map(CeleryResult, self._handle)

    def __len__(self) -> int:
        return len(self._handle)

    def __getitem__(self, index: int) -> CeleryResult:
        return self.results[index]

    @property
    def results(self) -> list[CeleryResult]:
        return list(self)

    def completed_count(self) -> int:
        return self._handle.completed_count()

    def get(
        self,
        timeout: float | None = None,
        propagate: bool = True,
        interval: float = 0.5,
        *,
        disable_sync_subtasks: bool = False,
    ) -> list[Any]:
        """`CeleryResult.get` of each member, within ``timeout`` for all of them."""
        values = []
        for member, record, left in self._handle._in_turn(timeout or None):
            view = CeleryResult(member)
            values.append(view._value_in(record or view._wait(left, interval), propagate))
        return values

    join = join_native = get

    def waiting(self) -> bool:
        return not self._handle.ready()

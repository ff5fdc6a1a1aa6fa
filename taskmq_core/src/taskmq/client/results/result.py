"""`Result`: the handle for reading a job's state and waiting for its value."""

from __future__ import annotations

import itertools
import math
import time
from collections.abc import AsyncGenerator, Callable, Generator, Sequence
from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, cast, overload

from taskmq.admin.control import author, revoke_handles
from taskmq.base.durations import Duration
from taskmq.base.name_advice import explain_attributes, explain_keywords
from taskmq.base.threads.bounded_waits import long_wait, wait_interruptibly
from taskmq.base.units import to_seconds
from taskmq.base.validation import positive
from taskmq.codec import SKIPPED
from taskmq.codec.argument_conversion import convert
from taskmq.errors import (
    DecryptionError,
    JobExpired,
    JobRevoked,
    JobSkipped,
    RemoteError,
    ResultError,
    ResultTimeout,
    TransportUnavailable,
)
from taskmq.jobs.active_job import note_failure, without_retries
from taskmq.jobs.envelope import try_load
from taskmq.jobs.ids import timestamp_of
from taskmq.jobs.options import Options, When, instant
from taskmq.records import JobRecord
from taskmq.states import TERMINAL, JobState
from taskmq.tasks.context import active_context
from taskmq.transport import Transport, known_capabilities, queue_position, reschedule
from taskmq.transport.documents import progress
from taskmq.transport.documents.progress import Progress
from taskmq.transport.documents.workflow_plans import COLLECT, MAP
from taskmq.transport.job_states import states_of
from taskmq.transport.to_thread import in_thread, submit_in_thread

from .result_watcher import outage_pause, timed_out, unknown, unreachable

if TYPE_CHECKING:
    from taskmq.admin.steps import JobSteps
    from taskmq.app import App
    from taskmq.client.runtime import Runtime
    from taskmq.tasks.task import Task

    from .chunks import Chunk
    from .output_reader import OutputReader
    from .wait_diagnosis import WaitCheck

__all__ = ["Result", "TaskHandle"]

R = TypeVar("R")
T = TypeVar("T")
HELD_IN_EAGER_MODE = "held by a concurrency limit: a task must not wait for a job with its own key"
JUST_SUBMITTED = 0.003
"""Seconds after submission during which a job is assumed to be unfinished."""
CHECK_INTERVAL = 2.5
"""Seconds between the checks of a wait that may never end."""
HOOKS_TIMEOUT = 10.0
"""Seconds for which `Result.forget` waits for the hooks of a converted app's job."""
MAX_SKIP_CHAIN = 1000
"""How many skipped dependencies are followed to find the root cause."""


@explain_attributes("result")
class Result(Generic[R]):
    """The handle of a job, from ``delay`` or ``app.result(id)``. Also named ``TaskHandle``.

    It is cheap to create, and every read queries the store. A finished job is kept for
    ``result_ttl``, a day by default.
    """

    __slots__ = ("_task", "app", "created", "id")

    def __init__(
        self, app: App, job_id: str, task: Task[..., R] | None = None, created: bool = True
    ) -> None:
        self.app = app
        self.id = job_id
        """The job's id. Keep it to get a new handle later, with `App.result`."""
        self.created = created
        """False if the submit stored nothing, because its key led to an existing job."""
        self._task = task

    @property
    def _runtime(self) -> Runtime:
        return self.app._runtime

    @property
    def _store(self) -> Transport:
        return self.app._runtime.job_store

    @property
    def record(self) -> JobRecord | None:
        """The job's stored record; ``None`` for an unknown id."""
        return self._record(with_values=True)

    def _record(self, *, with_values: bool = False) -> JobRecord | None:
        record = records_of(self._runtime, [self.id], with_values=with_values)[0]
        return record and self._followed(record)

    def _followed(self, record: JobRecord) -> JobRecord:
        """The job that a call was merged into after it had got an id of its own, or ``record``."""
        if not _is_merged(record):
            return record
        return self._store.get([str(record.delegated_to)])[0] or record

    @property
    def state(self) -> JobState:
        """The job's current state, without waiting. ``UNKNOWN`` if the store has no such job."""
        record = self._record()
        return record.state if record else JobState.UNKNOWN

    @property
    def info(self) -> dict[str, Any]:
        """The job's state, attempt, worker, runtime (seconds) and more; empty for an unknown id."""
        record = self._record()
        if record is None:
            return {}
        started, finished = record.started_at, record.finished_at
        return {
            "state": record.state,
            "task": record.task,
            "queue": record.queue,
            "attempt": record.attempt,
            "deliveries": record.deliveries,
            "reclaims": record.reclaims,
            "worker": record.worker,
            "enqueued_at": record.enqueued_at,
            "started_at": started,
            "finished_at": finished,
            "runtime": None if started is None or finished is None else finished - started,
            "parked_reason": record.parked_reason,
            "dead_reason": record.dead_reason,
            "revoked_by": record.revoked_by,
            "revoked_at": record.revoked_at,
        }

    @property
    def progress(self) -> Progress | None:
        """The job's last `TaskContext.progress` report. ``None`` if there is none; workers delete
        it ten minutes or more after the job has finished."""
        load_report = partial(progress.load, self._store, self._runtime.codecs)
        report = load_report(self.id)
        if report is None and (job_id := self._job_id()) != self.id:
            return load_report(job_id)
        return report

    def output(
        self, *, after: str | None = None, timeout: Duration | None = None
    ) -> Generator[Chunk, None, None]:
        """The chunks of `TaskContext.emit`, each once and in order, until the job has ended:
        ``for chunk in job.output(): print(chunk.value)``.

        It starts at the first chunk, or behind the one whose ``cursor`` is ``after``, and waits
        through store outages. If the job has not succeeded, the error of `get` follows the last
        chunk. Raises `ResultTimeout` after ``timeout`` seconds without a chunk, `UnknownJob`, and
        `ConfigError` for a bad cursor or a store that keeps no output.
        """
        return self._output_reader(after, timeout).chunks()

    def aoutput(
        self, *, after: str | None = None, timeout: Duration | None = None
    ) -> AsyncGenerator[Chunk, None]:
        """`output` for ``async for``. A wait does not occupy a thread."""
        return self._output_reader(after, timeout).achunks()

    def _output_reader(self, after: str | None, timeout: Duration | None) -> OutputReader:
        from .job_output import JobOutput  # most programs read no output
        from .output_reader import OutputReader

        source = JobOutput(self._runtime, self.id, partial(self.get, 0))
        return OutputReader(self._runtime, source, after, timeout)

    def _job_id(self) -> str:
        """The id of the job that runs this call, which differs if the call was merged later."""
        record = self._record()
        if record is None:
            return self.id
        return record.id if record.deliveries else record.delegated_to or record.id

    def ready(self) -> bool:
        """Whether the job has finished, with any outcome. False for an unknown id."""
        return self.state in TERMINAL

    def successful(self) -> bool:
        """Whether the job has succeeded."""
        return self.state is JobState.SUCCEEDED

    def failed(self) -> bool:
        """Whether the job has failed, or was skipped because a dependency did not succeed."""
        return self.state in (JobState.FAILED, JobState.SKIPPED)

    def wait(self, timeout: Duration | None = None, poll: Duration | None = None) -> JobState:
        """Block until the job is finished, whatever the outcome.

        The store wakes the caller. With ``poll``, the job is also read at that interval.
        The wait goes on across an outage of the store. Raises `ResultTimeout` after ``timeout``
        seconds and `UnknownJob` for an id the store does not know.
        """
        poll = to_seconds("poll", poll)
        if poll is not None:
            positive("poll", poll)
        return _Wait(self, timeout, poll, with_values=False).run().state

    @overload
    def get(self, timeout: Duration | None = None, *, propagate: Literal[True] = True) -> R: ...

    @overload
    def get(self, timeout: Duration | None = None, *, propagate: bool) -> R | ResultError: ...

    @explain_keywords
    def get(self, timeout: Duration | None = None, *, propagate: bool = True) -> R | ResultError:
        """Wait for the return value, by default without a limit and through store outages.

        Raises `RemoteError` (failed), `JobExpired`, `JobRevoked`, `JobSkipped`, `UnknownJob`,
        `ResultTimeout` with the reason after ``timeout``, and `ResultError` if the job succeeded
        but its value was not kept (``store_result=False``). With ``propagate=False``, the error of
        a finished job is returned instead of raised. A wait without a limit raises `ResultTimeout`
        if no worker can answer: in a test that runs none, or if tasks wait in all slots.
        """
        return self._outcome_of(self.wait_for_record(timeout), propagate=propagate)

    def _outcome_of(self, record: JobRecord, *, propagate: bool) -> R | ResultError:
        try:
            return self.value_of(record)
        except ResultError as error:
            if propagate:
                raise
            return error

    async def aget(self, timeout: Duration | None = None) -> R:
        """`get` for asyncio callers. A wait does not occupy a thread."""
        record = await self._afinished(to_seconds("timeout", timeout))
        if record.result is None or record.task in (COLLECT, MAP):  # the store is read again
            return await in_thread(self.value_of, record)
        return self.value_of(record)

    async def await_finished(self, timeout: Duration | None = None) -> JobState:
        """`wait` for asyncio callers; like `aget`."""
        return (await self._afinished(to_seconds("timeout", timeout))).state

    async def astate(self) -> JobState:
        """`state` for asyncio callers."""
        return await in_thread(lambda: self.state)

    async def ainfo(self) -> dict[str, Any]:
        """`info` for asyncio callers."""
        return await in_thread(lambda: self.info)

    async def aprogress(self) -> Progress | None:
        """`progress` for asyncio callers."""
        return await in_thread(lambda: self.progress)

    def revoke(self, *, terminate: bool = False, by: str | None = None) -> bool:
        """Revoke the job: it will not start, or is asked to stop if it is running.

        Return false if it is finished or unknown. ``by`` records who asked (default ``user@host``).
        With ``terminate``, a job that runs in a child process is killed; any other job
        is only asked to stop. With the id of a chain, a group or a workflow, or of a job that
        was replaced, all their jobs are revoked.
        """
        store = self._store
        return revoke_handles(store, [self.id], terminate=terminate, by=author(by))[0]

    def signal(
        self,
        name: str,
        value: object = None,
        *,
        key: str | None = None,
        wait: str | None = None,
        connection: object | None = None,
    ) -> None:
        """Send a signal to the job's ``wait_for``. It is kept if the job is not waiting yet.

        Of the job's signals with the same ``key``, only the first counts. With ``wait``, the
        ``wait_id`` of one of its `steps`, no other wait takes the signal, and `StepError` is raised
        if that one has an answer. With ``connection``, the signal is part of that transaction, as
        in `Task.submit`. Raises `JobFinished`, `UnknownJob`, `TransportError`, and `EncodeError`,
        also for a value that does not fit the ``type`` of the wait.
        """
        from taskmq.client.signals import send_signal

        send_signal(self._runtime, self.id, name, value, key=key, wait=wait, connection=connection)

    async def asignal(
        self,
        name: str,
        value: object = None,
        *,
        key: str | None = None,
        wait: str | None = None,
        connection: object | None = None,
    ) -> None:
        """`signal` for asyncio callers, like `Task.asubmit`."""
        await submit_in_thread(self.signal, name, value, key=key, wait=wait, connection=connection)

    @property
    def steps(self) -> JobSteps:
        """The job's recorded steps, and what it waits for."""
        from taskmq.admin.steps import steps_of

        return steps_of(self._store, self._job_id(), self._runtime.clock.now())

    def run_now(self) -> bool:
        """Make a delayed, retrying or sleeping job run now. False if it is finished or unknown."""
        from taskmq.admin.steps import run_now

        return run_now(self._store, self._job_id())

    def reschedule(self, eta: When) -> bool:
        """Move a job that has not started, or its next retry, to an earlier or a later time.

        ``eta`` is a duration from now or an aware datetime. The move is atomic: after ``True``, no
        worker starts the job before that time. ``False`` means that nothing has changed: a worker
        has the job, or it waits in a step, has finished, is unknown, or would expire by then.
        Raises `ConfigError` for an invalid time, and if the store cannot move jobs.

        >>> reminder.reschedule("2h")
        """
        Options(eta=eta)  # the checks of a submit
        now = self._runtime.clock.now()
        due_at = max(now, instant("eta", eta, now))
        return reschedule(self._store, self._job_id(), due_at)

    async def areschedule(self, eta: When) -> bool:
        """`reschedule` for asyncio callers."""
        return await in_thread(self.reschedule, eta)

    def position(self) -> int | None:
        """The number of ready jobs ahead of this one in its queue; ``None`` if it is not ready.

        Counting stops at 100,000, which bounds the cost. Raises `ConfigError` if the store cannot
        tell.
        """
        return queue_position(self._store, self._job_id(), self._runtime.config.priority_aging)

    async def aposition(self) -> int | None:
        """`position` for asyncio callers."""
        return await in_thread(self.position)

    def forget(self) -> bool:
        """Delete the finished job and its value from the store; false if there was none."""
        forgotten = self._store.forget([self.id]) == 1
        if not forgotten and self._wait_for_hooks():
            forgotten = self._store.forget([self.id]) == 1
        if forgotten:
            progress.delete(self._store, self.id)
            if self._runtime.config.job_logs:
                from taskmq.transport.documents import job_logs  # imported only if configured

                job_logs.delete_orphans(self._store, [self.id])
        return forgotten

    async def aforget(self) -> bool:
        """`forget` for asyncio callers."""
        return await in_thread(self.forget)

    async def arevoke(self, *, terminate: bool = False, by: str | None = None) -> bool:
        """`revoke` for asyncio callers."""
        return await in_thread(self.revoke, terminate=terminate, by=by)

    async def arun_now(self) -> bool:
        """`run_now` for asyncio callers."""
        return await in_thread(self.run_now)

    async def aready(self) -> bool:
        """`ready` for asyncio callers."""
        return await in_thread(self.ready)

    async def asuccessful(self) -> bool:
        """`successful` for asyncio callers."""
        return await in_thread(self.successful)

    async def afailed(self) -> bool:
        """`failed` for asyncio callers."""
        return await in_thread(self.failed)

    async def arecord(self) -> JobRecord | None:
        """`record` for asyncio callers."""
        return await in_thread(lambda: self.record)

    async def asteps(self) -> JobSteps:
        """`steps` for asyncio callers."""
        return await in_thread(lambda: self.steps)

    def _wait_for_hooks(self) -> bool:
        """If the job is shown as finished before its settlement, wait for that and return true."""
        own = active_context.get()
        if (
            self._runtime.front_end.outcome_publisher is None
            or (own and own.id == self.id)
            or not self.ready()
        ):
            return False
        store, deadline = self._store, time.monotonic() + HOOKS_TIMEOUT
        with closing(store.listen(jobs=[self.id])) as listener:
            while (job := store.get([self.id])[0]) and job.state is JobState.RUNNING:
                if (left := deadline - time.monotonic()) <= 0:
                    return False
                wait_interruptibly(listener.wait, left)
        return True

    def wait_for_record(self, timeout: Duration | None = None) -> JobRecord:
        """`wait`, returning the record of the finished job."""
        return _Wait(self, timeout).run()

    async def _afinished(self, timeout: float | None) -> JobRecord:
        if self._runtime.is_eager:  # waiting runs the job
            return await in_thread(self.wait_for_record, timeout)
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        session = None if timeout == 0 else self._runtime.loop_session()
        if session is not None and (record := await session.finished(self.id, timeout)):
            return record
        record = await self._await_watcher(timeout, deadline)
        if record.state not in TERMINAL:
            raise await in_thread(_timeout_error, self._runtime, record, timeout)
        return await in_thread(self._followed, record) if _is_merged(record) else record

    async def _await_watcher(self, timeout: float | None, deadline: float) -> JobRecord:
        """`ResultWatcher.finished`. A wait that may be a deadlock is checked at intervals."""
        checks = _Checks(self._runtime, timeout)
        interval = CHECK_INTERVAL if checks.are_needed else math.inf
        try:
            while True:
                left = max(0.0, deadline - time.monotonic())
                is_last = left <= interval
                try:
                    watcher = self._runtime.result_watcher
                    record = await watcher.finished(self.id, min(left, interval))
                except ResultTimeout as outage:
                    if is_last:
                        cause = outage.__cause__ or outage
                        raise unreachable(self.id, timeout, cause) from cause
                    continue
                if checks.are_needed and record.state not in TERMINAL:
                    await in_thread(checks.check, record)
                if is_last or record.state in TERMINAL:
                    return record
        finally:
            if checks.have_begun:
                await in_thread(checks.close)

    def value_of(self, record: JobRecord) -> R:
        """The return value in the record of a finished job. Raises as `get` does."""
        if record.state is JobState.SKIPPED:
            raise _skipped(self._runtime, record)
        if record.state is not JobState.SUCCEEDED:
            raise _error_of(record)
        if record.task == COLLECT or (record.task == MAP and record.result is not None):
            from .result_lists import result_list  # most jobs have one result

            return cast("R", result_list(self._runtime, record))
        if record.result is None:
            raise ResultError(
                f"job {self.id} succeeded; its result was not stored (see store_result)"
            )
        if record.result.codec == SKIPPED:
            raise JobSkipped(
                f"job {self.id} was skipped: another job with its dedup key has done the work "
                f"({record.result.data.decode()})"
            )
        value = self._runtime.codecs.decode(record.result)
        task = self._task or self._runtime.tasks.find(record.task)
        hint = task._taskmq_spec.result_type if task else None
        return cast("R", value if hint is None else convert(value, hint, self.app.codecs.adapters))

    def _awaited_ids(self) -> tuple[str, ...]:
        """For the option ``after``."""
        return (self.id,)

    def __str__(self) -> str:
        return self.id

    def __repr__(self) -> str:
        return f"<result {self.id}>"


TaskHandle = Result
"""Another name for `Result`."""


class _Wait:
    """Waits for the end of one job, in the calling thread."""

    def __init__(
        self,
        result: Result[Any],
        timeout: Duration | None,
        poll: float | None = None,
        *,
        with_values: bool = True,
    ) -> None:
        self._with_values = with_values
        self._result = result
        self._poll = poll
        self._timeout = timeout = to_seconds("timeout", timeout)
        self._deadline = None if timeout is None else time.monotonic() + timeout

    @without_retries()
    def run(self) -> JobRecord:
        """The finished job. Raises `ResultTimeout` and `UnknownJob`."""
        if not self._is_new():
            record = self._read()
            if record.state in TERMINAL:
                return record
        if not self._result._runtime.run_eagerly(self._result.id):
            with long_wait():
                return self._listen()
        record = self._read()
        if record.held is not None and active_context.get() is None:
            return self._listen()  # the thread that holds its key runs it next
        if record.state not in TERMINAL and record.state is not JobState.RUNNING:
            reason = record.parked_reason or (record.held and HELD_IN_EAGER_MODE)
            why = f" ({reason})" if reason else ""
            raise ResultTimeout(
                f"job {record.id} is {record.state}{why}, and eager mode cannot run it"
            )
        return record if record.state in TERMINAL else self._listen()

    def _is_new(self) -> bool:
        """Whether the job was submitted so recently that reading it before listening is
        pointless."""
        try:
            age = self._result._runtime.clock.now() - timestamp_of(self._result.id)
        except ValueError:  # not a ULID
            return False
        return age < JUST_SUBMITTED

    def _listen(self) -> JobRecord:
        runtime, job_id = self._result._runtime, self._result.id
        store, poll, checks = runtime.job_store, self._poll, _Checks(runtime, self._timeout)
        if checks.are_needed:
            poll = min(poll or CHECK_INTERVAL, CHECK_INTERVAL)
        check_at = time.monotonic() + CHECK_INTERVAL
        listener = self._retried(partial(store.listen, jobs=[job_id]))
        try:
            while True:
                listener.clear()
                record = self._read()
                if record.state in TERMINAL:
                    return record
                if record.id != job_id:  # the call was merged: wake-ups name the other job
                    listener.close()
                    job_id = record.id
                    listener = self._retried(partial(store.listen, jobs=[job_id]))
                    continue
                left = self._time_left()
                is_over = left is not None and left <= 0
                if checks.are_needed and (is_over or time.monotonic() >= check_at):
                    checks.check(record)
                    check_at = time.monotonic() + CHECK_INTERVAL
                if is_over:
                    raise _timeout_error(runtime, record, self._timeout)
                wait_interruptibly(listener.wait, left if poll is None else min(poll, left or poll))
                ended: JobRecord | None = getattr(listener, "ended", None)
                if ended is not None:  # some stores send the record with the wake-up
                    return ended
        finally:
            listener.close()
            checks.close()

    def _time_left(self) -> float | None:
        return None if self._deadline is None else self._deadline - time.monotonic()

    def _retried(self, call: Callable[[], T]) -> T:
        failures = itertools.count()
        while True:
            try:
                return call()
            except TransportUnavailable as error:
                pause, left = outage_pause(next(failures), error), self._time_left()
                if left is not None and left <= 0:
                    raise unreachable(self._result.id, self._timeout, error) from error
                time.sleep(pause if left is None else min(pause, left))

    def _read(self) -> JobRecord:
        record = self._retried(lambda: self._result._record(with_values=self._with_values))
        if record is None:
            raise unknown(self._result.id)
        return record


def records_of(
    runtime: Runtime, job_ids: Sequence[str], *, with_values: bool
) -> list[JobRecord | None]:
    """The jobs as their handles show them."""
    store, publisher = runtime.job_store, runtime.front_end.outcome_publisher
    if with_values:
        return store.get(job_ids) if publisher is None else publisher.read(job_ids)
    jobs = states_of(store, job_ids)
    running = [job.id for job in jobs if job and job.state is JobState.RUNNING]
    if publisher is None or not running:
        return jobs
    early = dict(zip(running, publisher.read(running), strict=True))
    return [job and early.get(job.id, job) for job in jobs]


class _Checks:
    """The checks of a wait that may never end: inside a task, or without a timeout in a test."""

    def __init__(self, runtime: Runtime, timeout: float | None) -> None:
        self._runtime = runtime
        self._has_timeout = timeout is not None
        self._check: WaitCheck | None = None
        self.are_needed = runtime.front_end.explains_mistakes and (
            active_context.get() is not None or (timeout is None and _is_under_test(runtime))
        )

    @property
    def have_begun(self) -> bool:
        return self._check is not None

    def check(self, record: JobRecord) -> None:
        from .wait_diagnosis import WaitCheck  # most waits need no diagnosis

        self._check = self._check or WaitCheck(self._runtime, has_timeout=self._has_timeout)
        self._check.check(record)

    def close(self) -> None:
        if self._check is not None:
            self._check.close()


def _is_under_test(runtime: Runtime) -> bool:
    """Whether only a worker of this process is expected. This does not open the store."""
    store = runtime.opened_store
    is_local = store is not None and not known_capabilities(store).shared
    return not runtime.is_eager and (is_local or runtime.test_workers > 0)


def _timeout_error(runtime: Runtime, record: JobRecord, timeout: float | None) -> ResultTimeout:
    from .wait_diagnosis import why_unfinished  # most waits need no diagnosis

    explains = runtime.front_end.explains_mistakes
    reasons = why_unfinished(runtime, record, timeout or 0.0) if explains else ""
    return timed_out(record, timeout, reasons)


def _is_merged(record: JobRecord) -> bool:
    """Whether a job that has never run waits for another's outcome, or shares its failure."""
    follows = record.delegated_to is not None and record.deliveries == 0
    return follows and record.state in (JobState.WAITING, JobState.SKIPPED)


def _error_of(record: JobRecord) -> ResultError:
    if record.state is JobState.EXPIRED:
        return JobExpired(f"job {record.id} expired before it started")
    if record.state is JobState.REVOKED:
        return JobRevoked(f"job {record.id} was revoked")
    failure, reason = record.failure, record.dead_reason or ""
    if failure is None:
        return RemoteError(reason or "failed", f"job {record.id}", reason=reason)
    if failure.is_encrypted:
        return RemoteError(failure.type, str(DecryptionError()), reason=reason)
    note_failure(record.id, failure)
    return RemoteError(failure.type, failure.message, failure.traceback, reason)


def _skipped(runtime: Runtime, record: JobRecord) -> JobSkipped:
    """Build the error of a skipped job, naming the root cause if it is still stored."""
    culprit = _root_cause(runtime, record)
    if culprit is None and _run_if(record) == "failed":
        return JobSkipped(
            f"job {record.id} was skipped: it runs only if a dependency fails, and none did"
        )
    if culprit is None:
        return JobSkipped(f"job {record.id} was skipped: a job it depends on did not succeed")
    known = _error_of(culprit)
    why = f"{known.type}: {known.message}" if isinstance(known, RemoteError) else ""
    cause = f"job {culprit.id} ({culprit.task}) {_ENDED[culprit.state]}"
    error = JobSkipped(
        f"job {record.id} was skipped, because {cause}" + (f": {why}" if why else ""),
        culprit=culprit.id,
    )
    error.__cause__ = known
    return error


_ENDED = {
    JobState.FAILED: "failed",
    JobState.EXPIRED: "expired before it started",
    JobState.REVOKED: "was revoked",
}


def _root_cause(runtime: Runtime, record: JobRecord) -> JobRecord | None:
    """Follow skipped dependencies to the job that failed, expired or was revoked."""
    for _ in range(MAX_SKIP_CHAIN):
        if record.state in _ENDED:
            return record
        skipped = None
        for needed in states_of(runtime.job_store, _dependency_ids(record), with_envelopes=True):
            if needed is not None and needed.state in _ENDED:
                return needed
            if needed is not None and needed.state is JobState.SKIPPED:
                skipped = needed
        if skipped is None:
            return None
        record = skipped
    return None


def _dependency_ids(record: JobRecord) -> list[str]:
    if record.delegated_to is not None:
        return [record.delegated_to]
    envelope = try_load(record.envelope)
    return list(dict.fromkeys(each.job for each in envelope.after)) if envelope else []


def _run_if(record: JobRecord) -> str:
    envelope = try_load(record.envelope)
    return envelope.run_if if envelope else ""

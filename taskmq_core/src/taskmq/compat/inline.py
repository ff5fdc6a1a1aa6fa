"""Run one call in the current thread, like Celery's ``Task.apply``."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, ClassVar

from taskmq import App, Middleware, Result, Run, TaskContext
from taskmq.call import Call
from taskmq.config import Config
from taskmq.errors import JobRevoked
from taskmq.frontend.eager import LEASE, WORKER
from taskmq.frontend.tasks import FrontEnd
from taskmq.jobs.failures import describe
from taskmq.states import JobState
from taskmq.transport import Reservation, RetryLater, Transport

from .async_result import EagerResult
from .direct_calls import RetryRequested
from .request_fields import request_field
from .signals import SignalMiddleware
from .states import FAILURE, SUCCESS

__all__ = ["InlineResult", "RunningFrontEnd", "apply_inline", "celery_apply", "is_eager_result"]


@dataclass(frozen=True)
class InlineResult:
    """The outcome of `celery_apply`. ``result`` is the return value or the exception."""

    id: str
    state: str
    result: Any
    traceback: str | None = None

    @property
    def task_id(self) -> str:
        return self.id

    @property
    def status(self) -> str:
        return self.state

    @property
    def info(self) -> Any:
        return self.result

    def ready(self) -> bool:
        return True

    def successful(self) -> bool:
        return self.state == SUCCESS

    def failed(self) -> bool:
        return self.state == FAILURE

    def get(self, timeout: float | None = None, propagate: bool = True) -> Any:
        """Return the value, or raise the task's exception. It never waits."""
        if propagate and self.failed():
            raise self.result
        return self.result


def celery_apply(call: Call[Any], *, throw: bool | None = None) -> InlineResult:
    """Run a call now, with its context, hooks, middleware and retries, and without delays.

    The app's store is not used, and arguments and result are not serialized. Jobs that the task
    submits go to the app as usual. With ``throw`` (default: ``Config.eager_propagates``), a failure
    raises the task's exception.

    >>> celery_apply(add.call(1, 2)).get()
    3
    """
    return apply_inline(call, throw, retries=0)


def apply_inline(call: Call[Any], throw: bool | None, retries: int) -> InlineResult:
    """`celery_apply` for a job that has been retried this often."""
    app, last = call.task._taskmq_app(), _LastRun()
    app._runtime.front_end.refresh_settings()
    config = Config(eager=True, default_queue=app.config.default_queue, id_format="uuid")
    runtime = app._runtime
    with _InlineApp(config, middleware=(last, *runtime.middleware), clock=runtime.clock) as private:
        private.tasks.add(call.task)
        private.add_codec(_References())
        local = call.options(codec=_References.name, store_result=False)
        sealed = private._runtime.seal(local, private._runtime.clock.now())
        (job,) = private.transport.enqueue([sealed])
        for _ in range(retries):
            _skip_attempt(private.transport)
        private._runtime.run_eagerly(job.job_id)
        (record,) = private.transport.get([job.job_id])
    if record is not None and record.state is JobState.SUCCEEDED:
        return InlineResult(job.job_id, SUCCESS, last.result)
    failure = record.failure if record else None
    error = last.error or JobRevoked(failure.message if failure else "the job did not run")
    if app.config.eager_propagates if throw is None else throw:
        raise error
    return InlineResult(job.job_id, FAILURE, error, failure.traceback if failure else None)


def _skip_attempt(store: Transport) -> None:
    queues = {each.queue: 1 for each in store.stats()}
    taken = store.exchange((), Reservation(queues=queues, worker=WORKER, lease=LEASE, limit=1))
    store.settle([RetryLater(each, 0.0, describe(RetryRequested())) for each in taken.deliveries])


def is_eager_result(handle: object) -> bool:
    """Whether a handle is that of a job that ran in this process, like Celery's ``EagerResult``."""
    return isinstance(handle, InlineResult | EagerResult) or (
        isinstance(handle, Result) and handle.app._runtime.is_eager
    )


class RunningFrontEnd(FrontEnd):
    """What a task sees while it runs, in a converted app or in `celery_apply`."""

    keeps_changed_arguments = True

    def request_field(self, context: TaskContext, name: str) -> Callable[[], object] | None:
        return request_field(context, name)

    def announce_run(self, run: Run) -> None:
        for each in self.app._runtime.middleware:
            if isinstance(each, SignalMiddleware):
                each.send_prerun(run)


class _InlineApp(App):
    _front_end_class: ClassVar[type[FrontEnd]] = RunningFrontEnd


class _LastRun(Middleware):
    """Keeps the value or the exception of the last attempt."""

    result: Any = None
    error: BaseException | None = None

    def after_run(self, run: Run, state: JobState) -> None:
        self.result, self.error = run.result, run.error


class _References:
    """A codec for one process: it keeps each value and writes only its index."""

    name = "references"
    is_json = True

    def __init__(self) -> None:
        self._values: list[Any] = []

    def encode(self, value: Any) -> bytes:
        self._values.append(value)
        return b"%d" % (len(self._values) - 1)

    def decode(self, data: bytes) -> Any:
        return self._values[int(data)]

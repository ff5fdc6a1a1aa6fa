"""Run the Celery messages that still wait when an app has become a `taskmq.App`."""

from __future__ import annotations

from typing import Any

from celery import Celery
from celery._bridge.engine import engine_for
from taskmq import App, Envelope, JobState, Task, TaskContext, Transport, current_task
from taskmq.errors import HardTimeLimit, WorkerLost
from taskmq.frontend.running import call_in_thread
from taskmq.frontend.tasks import ForeignJobs, active_context
from taskmq_celery.codec import PREFIX, JsonCodec
from taskmq_celery.message import MESSAGE

from .broker_reader import BrokerReader
from .counterpart import register_counterpart

__all__ = ["CeleryJobs", "is_celery_job"]


def is_celery_job(envelope: Envelope) -> bool:
    """Whether a Celery app has sent a job."""
    return MESSAGE in envelope.headers or envelope.codec.startswith(PREFIX)


class CeleryJobs(ForeignJobs[Task[..., Any]]):
    """A private Celery app with a counterpart of each native task."""

    def __init__(self, app: App, celery: Celery) -> None:
        self._app = app
        self.celery = celery
        self._reader = BrokerReader(celery)

    @classmethod
    def of(cls, app: App) -> CeleryJobs:
        """The jobs of an app, with the Celery settings that its config implies."""
        config = app.config
        # taskmq.integrations.django.results writes those rows, for Celery's messages too.
        backend = config.celery_result_backend
        celery = Celery(set_as_current=False, fixups=[])
        celery.conf.update(
            broker_read_url=config.transport,
            broker_write_url=config.transport,
            result_backend=None if backend == "django-db" else backend,
            result_expires=config.result_ttl,
            task_default_queue=config.default_queue,
            task_ignore_result=not config.store_results,
        )
        return cls(app, celery)

    def prepare(self) -> None:
        self.celery.finalize()
        is_amqp = self._app.config.transport.startswith("amqp")
        if is_amqp and self._reader not in self._app._runtime.hooks:
            self._app.add_hook(self._reader)
        if JsonCodec.name not in self._app.codecs:
            self._app.add_codec(JsonCodec())

    def open_transport(self) -> Transport | None:
        url = self._app.config.transport
        if url.startswith("amqp"):
            return self._reader.open_transport()
        if not url.startswith(("redis", "unix")):
            return None
        from taskmq_celery.wire.redis.transport import open_lists  # needs redis-py

        return open_lists(self.celery, url)

    def last_runs(self, beat_file: str) -> dict[str, float]:
        from .beat_history import last_runs  # only a scheduler needs Celery's beat

        return last_runs(self._app, beat_file)

    def _register(self, task: Task[..., Any]) -> Any:
        publisher = self._app._runtime.front_end.outcome_publisher
        is_observed = publisher is not None and publisher.has_observers(task)
        return register_counterpart(self.celery, task, is_observed=is_observed)

    def task_for(self, envelope: Envelope) -> Task[..., Any] | None:
        if not is_celery_job(envelope):
            return None
        for task in self._app.tasks:  # All of them: a canvas goes on to other tasks.
            if task.name not in self.celery.tasks:
                self._register(task)
        engine = engine_for(self.celery)
        engine._runtime.child_index = self._app._runtime.child_index
        job = engine.tasks.find(envelope.task)
        return None if job is None else _InEngine(job, engine, self.celery.tasks.get(job.name))


class _InEngine(Task[..., Any]):
    """A job of the private app's engine, which expects that engine in its context."""

    def __init__(self, job: Task[..., Any], engine: App, celery_task: Any) -> None:
        self.name = job.name
        self._native: Task[..., Any] | None = getattr(celery_task, "native", None)
        if celery_task is not None:
            vars(self)["throws"] = tuple(celery_task.throws)
        super().__init__()
        self._taskmq_change(applies_middleware=self._native is not None)
        self._job = job
        self._engine = engine

    def run(self, /, *args: Any, **kwargs: Any) -> Any:
        token = active_context.set(_ContextInEngine(current_task(), self._engine))
        try:
            return self._job._taskmq_spec.body(*args, **kwargs)
        finally:
            active_context.reset(token)

    def on_failure(self, ctx: TaskContext, error: BaseException) -> None:
        self._job.on_failure(_ContextInEngine(ctx, self._engine), error)
        if self._native is not None and isinstance(error, HardTimeLimit | WorkerLost):
            # Its process has died before it could call this.
            call_in_thread(self._native.on_failure, ctx, error)

    def after_return(self, ctx: TaskContext, state: JobState) -> None:
        self._job.after_return(_ContextInEngine(ctx, self._engine), state)


class _ContextInEngine(TaskContext):
    """A job's context with another ``app``. All other state is shared, because the pool marks the
    original when it revokes or interrupts the job."""

    __slots__ = ("_original",)

    def __init__(self, original: TaskContext, app: App) -> None:
        self._original, self.app, self._runtime = original, app, app._runtime

    def __getattr__(self, name: str) -> object:  # called for each slot that is not set here
        return getattr(self._original, name)

    def __setattr__(self, name: str, value: object) -> None:
        is_own = name in ("_original", "_runtime", "app")
        object.__setattr__(self if is_own else self._original, name, value)

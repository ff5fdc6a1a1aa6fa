"""The store of one eager call that uses steps; see `celery._bridge.steps.eager`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from celery import states
from celery._bridge.execution.jobs import CeleryJob
from celery._bridge.native.counterpart import counterpart_of
from celery._bridge.native.values import encode_arguments
from celery.result import EagerResult
from taskmq import App, Call, Config, TaskContext
from taskmq.base.clock import SystemClock
from taskmq.call import Options
from taskmq.errors import JobSuspended, StepError
from taskmq.frontend.eager import LEASE, SkippingClock
from taskmq.frontend.steps import Journal, send_signal
from taskmq.frontend.tasks import DELIVER_OUTCOME, FrontEnd
from taskmq.jobs.deliveries import INDEFINITELY
from taskmq.jobs.envelope import load
from taskmq.records import Loss
from taskmq.states import JobState
from taskmq.transport import Defer, Delivery, Reservation, checkpoints_of
from taskmq.transport.documents import step_records
from taskmq.transport.documents.step_records import ChildOutcome
from taskmq_celery.codec import codec_name, kombu_codecs
from taskmq_celery.configuration.engine_config import MAX_MESSAGE_BYTES, restarts_after_steps

from .children import child_of, placeholder, result_type_of
from .handles import handle_state
from .journal import CeleryJournal

__all__ = ["EagerJob", "SuspendedResult"]

QUEUE = "eager"


class _EagerFrontEnd(FrontEnd):
    """Applies the children of a job in the calling thread."""

    app: EagerJob

    awaits_sentry = False  # Sentry's Celery integration reports these jobs
    masks_logs = False
    explains_mistakes = False
    resolves_endings = False
    waits_out_outages = False

    def __init__(self, app: EagerJob) -> None:
        super().__init__(app)
        self._errors: dict[str, BaseException] = {}
        self._handles: list[object] = []

    def open_journal(self, context: TaskContext) -> Journal:
        return CeleryJournal(context)

    def child_call(self, given: object) -> Call[Any] | None:
        return placeholder(self.app._celery_app, self.app, given)

    def child_error(self, child_id: str, loss: Loss) -> BaseException | None:
        return self._errors.get(child_id)

    def child_result_type(self, task: str) -> object:
        return result_type_of(self.app._celery_app, task)

    def handle_state(self, value: object) -> list[Any] | None:
        """An eager result has its value only in this process, so the handle itself is kept."""
        if handle_state(value) is None:
            return None
        self._handles.append(value)
        return [len(self._handles) - 1]

    def handle_from(self, state: list[Any]) -> object:
        return self._handles[state[0]]

    def prepare_children(
        self, calls: Sequence[Call[Any]], parent: TaskContext | None = None
    ) -> Callable[[], object]:
        return partial(self._apply_all, calls)

    def _apply_all(self, calls: Sequence[Call[Any]]) -> None:
        """Apply the children of ``run``, and deliver their outcomes."""
        outcomes = [self._apply(str(c.id), child.work) for c in calls if (child := child_of(c))]
        (courier,) = (call for call in calls if call.task.name == DELIVER_OUTCOME)
        document = {step_records.outcome_name(str(courier.id)): step_records.encode(outcomes)}
        checkpoints_of(self.app.transport).wake(self.app.envelope.id, document)

    def _apply(self, child_id: str, work: Any) -> ChildOutcome:
        if isinstance(work, Call):
            arguments = encode_arguments(work.task, work.args, dict(work.kwargs))
            work = counterpart_of(self.app._celery_app, work.task).signature(*arguments)
        try:
            value = work.clone().apply().get(disable_sync_subtasks=False)
        except Exception as error:  # `run` raises it
            self._errors[child_id] = error
            return ChildOutcome(loss=Loss(state=JobState.FAILED))
        return ChildOutcome(self.app.codecs.encode(value, self.app.envelope.codec))


class EagerJob(App):
    """An app whose store has one job."""

    _front_end_class = _EagerFrontEnd

    def __init__(self, task: Any, task_id: str) -> None:
        self._celery_app, self._skipping = task.app, SkippingClock(SystemClock())
        conf = task.app.conf
        config = Config(
            transport="memory://",
            max_message_bytes=MAX_MESSAGE_BYTES,
            restart_after_steps=restarts_after_steps(conf),
        )
        super().__init__(config, clock=self._skipping)
        serializer = task.serializer or conf.task_serializer
        for codec in kombu_codecs(conf, [*conf.accept_content, serializer]).values():
            self.add_codec(codec)
        options = Options(id=task_id, queue=QUEUE, codec=codec_name(serializer))
        self.submit(Call(CeleryJob(task.app, task.name), with_=options))
        (self.delivery,) = self._reserve()
        self.envelope = load(self.delivery.envelope)
        self._delay: float | None = None

    def _reserve(self) -> Sequence[Delivery]:
        wanted = Reservation(queues={QUEUE: 1}, worker="eager", lease=LEASE, limit=1)
        return self.transport.exchange((), wanted).deliveries

    def end_run(self, journal: Journal) -> None:
        """Save the cursors, and suspend the job if its run has ended with a wait."""
        journal.close(JobSuspended())
        if journal.suspension is not None:
            self._delay = journal.suspension.delay
            self.transport.settle([Defer(self.delivery, self._delay, suspends=True)])

    def end_wait(self) -> bool:
        """Skip to the end of a suspension. False if only a signal can end it."""
        if self._delay is None:
            return True
        found = self._reserve()
        if not found and self._delay < INDEFINITELY / 2:
            self._skipping.skip_to(self._runtime.clock.now() + self._delay)
            found = self._reserve()
        if found:
            self.delivery, self._delay = found[0], None
        return bool(found)


class SuspendedResult(EagerResult):
    """The result of an eager task that waits for a signal. `signal` continues it."""

    _job: App

    def __init__(self, task_id: str, name: str, job: App, proceed: Callable[[], Any]) -> None:
        super().__init__(task_id, None, states.PENDING, name=name)
        self._job, self._proceed = job, proceed

    def ready(self) -> bool:
        return self._state != states.PENDING

    def get(self, *args: Any, **kwargs: Any) -> Any:
        if not self.ready():
            raise StepError(
                f"the eager task {self._name}[{self.id}] waits for a signal: call signal() on its "
                "result first, or give wait_for a timeout"
            )
        return super().get(*args, **kwargs)

    wait = get

    def signal(
        self,
        name: str,
        value: object = None,
        *,
        key: str | None = None,
        wait: str | None = None,
        connection: object | None = None,
    ) -> None:
        if self.ready():
            super().signal(name, value)
            return
        send_signal(self._job._runtime, self.id, name, value, key=key, wait=wait)
        latest = self._proceed()
        self._result, self._state, self._traceback = latest.result, latest.state, latest.traceback
        if isinstance(latest, SuspendedResult):
            self._proceed = latest._proceed  # it may have been retried

"""The names that `FrontEnd`'s members have had on `App`, kept for programs that use them.

Each name forwards to the app's front end. A program may also assign, patch or override one, at any
time. So the engine gets a view of the front end that looks each member up under its old name.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Any, ClassVar, cast

from _taskmq_first_use import cached_property

from .front_end import AfterCommit, FrontEnd

if TYPE_CHECKING:
    from taskmq.app import App
    from taskmq.call import Call
    from taskmq.context import TaskContext
    from taskmq.envelope import Envelope
    from taskmq.execution.foreign_jobs import ForeignJobs
    from taskmq.execution.outcome_publisher import OutcomePublisher
    from taskmq.records import Dropped, Failure, JobRecord, Loss
    from taskmq.steps.journal import Journal
    from taskmq.tasks import Task
    from taskmq.transport import Delivery, Settlement

__all__ = ["ReleasedHooks"]


def _front_end_of(kind: type[ReleasedHooks]) -> type[FrontEnd]:
    """An app that inherits from several apps has the front ends of all, in the same order."""
    named = dict.fromkeys(
        filter(None, (vars(base).get("_front_end_class") for base in kind.__mro__))
    )
    bases = tuple(one for one in named if not any(one in other.__mro__[1:] for other in named))
    return bases[0] if len(bases) == 1 else type(f"{kind.__name__}FrontEnd", bases, {})


class _Switch:
    """Reads the front end's switch. It has no ``__set__``, so an assigned value hides it."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name.removeprefix("_")

    def __get__(self, app: ReleasedHooks | None, owner: type[ReleasedHooks]) -> object:
        return getattr(_front_end_of(owner) if app is None else app._own_front_end, self._name)


def _switch() -> Any:
    return _Switch()


class ReleasedHooks:
    """A base class of `App`."""

    _front_end_class: ClassVar[type[FrontEnd]] = FrontEnd

    @cached_property
    def _own_front_end(self) -> FrontEnd:
        return _front_end_of(type(self))(cast("App", self))

    @cached_property
    def _front_end(self) -> FrontEnd:
        """The app's front end, with the program's overrides applied."""
        return cast("FrontEnd", _WithOverrides(self))

    soft_limit_error: Callable[[str], Exception] = _switch()
    interrupts_coroutines: bool = _switch()
    awaits_sentry: bool = _switch()
    explains_mistakes: bool = _switch()
    reads_settings_later: bool = _switch()
    eager_result_codec: str | None = _switch()
    survives_fork_server: bool = _switch()
    kills_jobs_without_lease: bool = _switch()
    overlaps_children: bool = _switch()
    hard_limit_grace: float = _switch()
    child_start_timeout: float | None = _switch()
    child_factory: Callable[[], tuple[str, bytes | None]] | None = _switch()
    _report_endings: Callable[[Sequence[Settlement | Dropped]], None] | None = _switch()
    _has_native_tasks: bool = _switch()
    _masks_logs: bool = _switch()
    _waits_out_outages: bool = _switch()
    _reuses_revoked_ids: bool = _switch()
    _converts_plain_arguments: bool = _switch()
    _outcome_publisher: OutcomePublisher | None = _switch()
    _kills_after_sigterm: bool = _switch()

    def _refresh_settings(self) -> None:
        self._own_front_end.refresh_settings()

    def _request_of(self, task: Task[..., Any]) -> TaskContext:
        return self._own_front_end.request_of(task)

    def _foreign_jobs(self) -> ForeignJobs[Task[..., Any]] | None:
        return self._own_front_end.foreign_jobs()

    def foreign_task(self, name: str) -> Task[..., Any] | None:
        return self._own_front_end.foreign_task(name)

    def implicit_connection(self) -> object | None:
        return self._own_front_end.implicit_connection()

    def failure_of(self, error: BaseException, envelope: Envelope) -> Failure:
        return self._own_front_end.failure_of(error, envelope)

    def termination_signal(self, delivery: Delivery) -> int | None:
        return self._own_front_end.termination_signal(delivery)

    def recover_outcome(self, context: TaskContext, cause: BaseException, since: float) -> object:
        return self._own_front_end.recover_outcome(context, cause, since)

    def open_journal(self, context: TaskContext) -> Journal:
        return self._own_front_end.open_journal(context)

    def handle_state(self, value: object) -> list[Any] | None:
        return self._own_front_end.handle_state(value)

    def handle_from(self, state: list[Any]) -> object:
        return self._own_front_end.handle_from(state)

    def child_call(self, given: object) -> Call[Any] | None:
        return self._own_front_end.child_call(given)

    def child_result_type(self, task: str) -> object:
        return self._own_front_end.child_result_type(task)

    def child_error(self, child_id: str, loss: Loss) -> BaseException | None:
        return self._own_front_end.child_error(child_id, loss)

    def prepare_children(
        self, calls: Sequence[Call[Any]], parent: TaskContext | None = None
    ) -> Callable[[], object]:
        return self._own_front_end.prepare_children(calls, parent)

    def add_signal(self, job_id: str, document: str, data: bytes) -> bool:
        return self._own_front_end.add_signal(job_id, document, data)

    def has_finished(self, job_id: str, job: JobRecord | None) -> bool:
        return self._own_front_end.has_finished(job_id, job)

    def signal_transaction(self) -> AfterCommit | None:
        return self._own_front_end.signal_transaction()


class _WithOverrides:
    """Has a property for each member of `FrontEnd`."""

    def __init__(self, app: ReleasedHooks) -> None:
        self.app = app


def _member(name: str) -> property:
    released = next((old for old in (name, f"_{name}") if old in vars(ReleasedHooks)), None)
    path, stored_as = ("app", released) if released else ("app._own_front_end", name)
    owner = attrgetter(path)
    return property(
        attrgetter(f"{path}.{stored_as}"),
        lambda view, value: setattr(owner(view), stored_as, value),
        lambda view: delattr(owner(view), stored_as),
    )


for _name in vars(FrontEnd):
    if not _name.startswith("_"):
        setattr(_WithOverrides, _name, _member(_name))

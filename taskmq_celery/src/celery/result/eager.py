"""The results of tasks that ran in the calling process."""

from __future__ import annotations

from collections.abc import Callable
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

from celery import states
from celery.exceptions import TaskRevokedError
from taskmq.base.celery.releases import Choice, follows_5_6

from .blocking import assert_will_not_block
from .single import AsyncResult

if TYPE_CHECKING:
    from taskmq import App
    from taskmq.base.durations import Duration
    from taskmq.frontend.output import OutputReader

__all__ = ("EagerResult",)


class EagerResult(AsyncResult):
    """The result of a task run by ``apply()``."""

    _conf: Any = MappingProxyType({})
    """The settings of the task's app, if a task has made this result."""
    _job: App | None = None
    """The private store of the call, if the task has used its context."""

    def __init__(
        self,
        id: str | None,
        ret_value: Any,
        state: str,
        traceback: str | None = None,
        name: str | None = None,
    ) -> None:
        self.id = id
        self._result = ret_value
        self._state = state
        self._traceback = traceback
        self._name = name
        self._ignored = False

    def _get_task_meta(self) -> dict[str, Any]:
        return {
            "task_id": self.id,
            "result": self._result,
            "status": self._state,
            "traceback": self._traceback,
            "name": self._name,
        }

    @property
    def _cache(self) -> dict[str, Any]:  # type: ignore[override]  # always available
        return self._get_task_meta()

    def exists(self) -> bool:
        return True

    def then(
        self,
        callback: Callable[..., Any],
        on_error: Callable[..., Any] | None = None,
        weak: bool = False,
    ) -> Any:
        """Call ``callback(result)`` now."""
        return self.on_ready.then(callback, on_error)

    def __del__(self) -> None:
        """Do nothing: an eager result is never pending."""

    def ready(self) -> bool:
        return True

    def get(  # type: ignore[override]  # Celery's signature
        self,
        timeout: float | None = None,
        propagate: bool = True,
        disable_sync_subtasks: bool = True,
        **kwargs: Any,
    ) -> Any:
        """Return the task's value. Raises its exception, unless ``propagate`` is off."""
        if disable_sync_subtasks:
            assert_will_not_block()
        if self.successful():
            return self._result
        if self.state in states.PROPAGATE_STATES:
            if propagate:
                self._raise(self._result)
            return self._result
        return None

    wait = get  # type: ignore[assignment]  # Celery's signature

    async def aget(
        self, timeout: float | None = None, propagate: bool = True, *args: Any, **kwargs: Any
    ) -> Any:
        """`get` for coroutines. It never waits."""
        return self.get(propagate=propagate, disable_sync_subtasks=False)

    def forget(self) -> None:
        """Do nothing: the result is not stored."""

    def signal(
        self,
        name: str,
        value: object = None,
        *,
        key: str | None = None,
        wait: str | None = None,
        connection: object | None = None,
    ) -> None:
        """Raises `taskmq.JobFinished`."""
        from celery._bridge.steps.sending import finished_error  # most programs send none

        raise finished_error(self.id, name)

    def _output_reader(
        self, after: str | None, timeout: Duration | None, get: Callable[[], object]
    ) -> OutputReader:
        from celery._bridge.results.output import eager_reader  # most programs read none

        return eager_reader(self._job, self.id, get, after, timeout)

    def revoke(self, *args: Any, **kwargs: Any) -> None:
        """Make the state ``REVOKED``."""
        self._state = states.REVOKED
        if not follows_5_6(self._conf, Choice.EAGER_REVOKE):
            self._result = TaskRevokedError("revoked")
            self._traceback = None

    @property
    def supports_native_join(self) -> bool:
        return False

    def __copy__(self) -> EagerResult:
        return type(self)(*self.__reduce_args__())

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), self.__reduce_args__()

    def __reduce_args__(self) -> tuple[Any, ...]:
        return self.id, self._result, self._state, self._traceback, self._name

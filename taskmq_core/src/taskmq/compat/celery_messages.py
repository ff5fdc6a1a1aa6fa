"""What a converted app still does through the ``celery`` package: tasks that are not its own."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, Protocol

from taskmq import App, Result, Task
from taskmq.call import Call
from taskmq.frontend.tasks import ForeignJobs, FunctionTask, bind
from taskmq.records import JobRecord

__all__ = ["CeleryMessages", "ForeignTask", "StoredOutcome"]


class StoredOutcome(NamedTuple):
    """What Celery's result backend holds for a task id."""

    state: str
    value: Any
    """The return value, the exception, or the metadata of a progress report."""
    traceback: str | None


class CeleryMessages(ForeignJobs[Task[..., Any]], Protocol):
    """A Celery app with the converted app's settings."""

    def send_task(self, name: str, *args: Any, **options: Any) -> Any:
        """``Celery.send_task``."""

    def send_call(self, call: Call[Any]) -> str:
        """Publish a call as a Celery message, and return its id. Raises `TransportError` and
        `MessageError`."""

    def run_command(self, argv: Sequence[str] | None) -> None:
        """Run the ``celery`` command for the converted app. Raises `ConfigError`."""

    def may_own(self, record: JobRecord) -> bool:
        """Whether a Celery app may have sent a job."""

    def outcome(self, task_id: str) -> StoredOutcome | None:
        """``None`` if the backend has nothing. Raises `TransportError`."""

    def forget(self, task_id: str) -> None:
        """Delete what the result backend holds for a task."""

    def revoke(self, task_id: str, *, terminate: bool) -> None:
        """Revoke a message that no worker has taken yet."""


class ForeignTask(FunctionTask[..., Any]):
    """Stands in for a task of another service or of a library. Its calls are Celery messages."""

    def __init__(self, app: App, name: str, send: Callable[[Call[Any]], str]) -> None:
        super().__init__(lambda *args, **kwargs: None, name=name)
        self._send = send
        bind(self, app)

    def submit_call(self, call: Call[Any], *, connection: object | None = None) -> Result[Any]:
        return self.app.result(self._send(call))

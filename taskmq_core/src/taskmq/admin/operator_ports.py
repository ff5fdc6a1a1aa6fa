"""How commands and the dashboard reach what a front end such as Celery keeps outside the store."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Protocol

from taskmq.records import JobRecord

if TYPE_CHECKING:
    from taskmq.transport.remote_control import NewJob, RemoteControl

    from .schedules import ExternalSchedules

__all__ = ["ONLY_IN_BACKEND", "OperatorPorts", "backend_record_of"]

ONLY_IN_BACKEND = (
    "only the result backend knows it: its arguments are not shown, and its task and queue are "
    "known only with result_extended"
)


class OperatorPorts(Protocol):
    """The value of ``Runtime.operator_ports``. A native app has none."""

    def task_names(self) -> list[str]:
        """All its tasks, also those of modules that only a worker would import."""

    def declared_function(self, task: str) -> Callable[..., Any] | None:
        """The function that receives a job's arguments; ``None`` if the task is unknown."""

    def send_job(self, job: NewJob) -> str:
        """Returns the job's id. Raises `TransportError`, and ``TypeError`` for wrong arguments."""

    def report_revoked(self, job_ids: list[str], *, terminate: bool) -> None:
        """These jobs were just revoked in the store. Raises `TransportError`."""

    def backend_record(self, job_id: str) -> JobRecord | None:
        """The state and outcome that the result backend has, without arguments. Raises
        `TransportUnavailable`."""

    def backend_state(self, job: JobRecord) -> Mapping[str, Any] | None:
        """The backend's ``status`` and ``result`` for a job; empty if reading them would need a
        serializer other than JSON. Raises `TransportUnavailable`."""

    def remote_control(self) -> RemoteControl:
        """Commands its workers, which read no commands from the store."""

    def external_schedules(self) -> ExternalSchedules:
        """The schedules of its own scheduler."""


def backend_record_of(ports: OperatorPorts | None, job_id: str) -> JobRecord | None:
    return None if ports is None else ports.backend_record(job_id)

"""The methods through which the dashboard and ``taskmq``'s commands reach a Celery app.

Each imports its module when it is called, because workers and producers need none of them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, cast

from kombu.exceptions import OperationalError

from taskmq.errors import TransportUnavailable

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq.frontend.schedules import ExternalSchedules
    from taskmq.records import JobRecord
    from taskmq.transport.remote_control import NewJob, RemoteControl

__all__ = ["CeleryOperatorPorts"]

logger = logging.getLogger("taskmq.web")


class CeleryOperatorPorts:
    """Implements `taskmq.admin.operator_ports.OperatorPorts`."""

    def __init__(self, app: Celery) -> None:
        self._celery_app = app
        self._has_imported_tasks = False

    def external_schedules(self) -> ExternalSchedules:
        from celery._bridge.control.beat_entries import BeatEntries

        return BeatEntries(self._with_tasks())

    def remote_control(self) -> RemoteControl:
        from taskmq_celery.wire.monitoring.control import CeleryControl

        return CeleryControl(self._celery_app)

    def report_revoked(self, job_ids: list[str], *, terminate: bool) -> None:
        from celery._bridge.control.revocation import report_revoked

        try:
            report_revoked(self._with_tasks(), job_ids, terminate=terminate)
        except OperationalError as error:
            raise TransportUnavailable(str(error)) from error

    def task_names(self) -> list[str]:
        return list(self._with_tasks().tasks)

    def send_job(self, job: NewJob) -> str:
        from celery._bridge.control.job_sending import send_job

        return send_job(self._with_tasks(), job)

    def backend_record(self, job_id: str) -> JobRecord | None:
        from celery._bridge.results.backend_states import backend_record

        return backend_record(self._celery_app, job_id)

    def backend_state(self, job: JobRecord) -> Mapping[str, Any] | None:
        from celery._bridge.results.backend_states import backend_state

        return backend_state(self._celery_app, job)

    def declared_function(self, task: str) -> Callable[..., Any] | None:
        found = self._celery_app.tasks.get(task) or self._with_tasks().tasks.get(task)
        return None if found is None else cast("Callable[..., Any]", found.run)

    def _with_tasks(self) -> Celery:
        """The app, after one attempt to import its task modules and set Django up."""
        if not (self._has_imported_tasks or self._celery_app.loader.worker_initialized):
            try:
                self._celery_app.loader.import_default_modules()
            except Exception as error:  # the application's modules can raise anything
                logger.warning(
                    "Cannot import the app's tasks, so their schedules may be missing and "
                    "positional arguments may be hidden: %r",
                    error,
                )
            self._has_imported_tasks = True
        return self._celery_app

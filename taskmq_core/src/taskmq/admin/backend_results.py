"""Ask a result backend about a job that the store does not have."""

from __future__ import annotations

from typing import Protocol, runtime_checkable

from taskmq.records import JobRecord

__all__ = ["ONLY_IN_BACKEND", "HasBackendRecords", "backend_record_of"]

ONLY_IN_BACKEND = (
    "only the result backend knows it: its arguments are not shown, and its task and queue are "
    "known only with result_extended"
)


@runtime_checkable
class HasBackendRecords(Protocol):
    """An app whose results may be in a backend outside the store."""

    def backend_record(self, job_id: str) -> JobRecord | None:
        """The state and outcome that the backend has, without arguments. Raises
        `TransportUnavailable`."""


def backend_record_of(app: object, job_id: str) -> JobRecord | None:
    """`HasBackendRecords.backend_record`, or ``None``."""
    return app.backend_record(job_id) if isinstance(app, HasBackendRecords) else None

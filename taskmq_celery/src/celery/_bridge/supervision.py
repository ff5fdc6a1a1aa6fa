"""The engine's supervision of threads, for the parts of Celery's worker."""

from __future__ import annotations

from taskmq.base.threads.supervision import (
    PartFailed,
    SupervisedThread,
    report_failure,
    supervised,
    supervising,
    watch,
)

__all__ = ["PartFailed", "SupervisedThread", "report_failure", "supervised", "supervising", "watch"]

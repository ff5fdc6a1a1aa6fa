"""Tell a filter that selects nothing from a mistyped one."""

from __future__ import annotations

from taskmq import App, ConfigError
from taskmq.admin.jobs import is_task_name, search
from taskmq.admin.masking.parameters import task_names
from taskmq.admin.queue_names import check_queue
from taskmq.base.validation import nearest
from taskmq.transport import keeps_jobs
from taskmq.transport.scans import JobScan

__all__ = ["refuse_mistyped"]

RECENT_JOBS = 500


def refuse_mistyped(app: App, task: str | None, queue: str | None) -> None:
    """Raises `ConfigError` for a name that nothing has, if a known one is similar."""
    store = app.transport
    if not keeps_jobs(store):
        return
    recent = search(store, JobScan(limit=RECENT_JOBS)).jobs
    if queue is not None:
        check_queue(store, {*app.queues(), *(job.queue for job in recent)}, queue, may_be_new=True)
    known = {*task_names(app._runtime), *(job.task for job in recent)}
    if task is None or task in known or is_task_name(store, task):
        return
    known.update(name for worker in store.workers() for name in worker.tasks)
    longer = min((name for name in known if task in name), key=len, default=None)
    if hint := f"; did you mean {longer!r}?" if longer else nearest(task, sorted(known)):
        raise ConfigError(f"nothing was changed: no app, worker or job has the task {task!r}{hint}")

"""The outcomes of jobs. Names and columns are those of django-celery-results."""

# Django has no type annotations, so its base classes are Any.
# mypy: allow-subclassing-any

from __future__ import annotations

from datetime import timedelta
from typing import Any

from django.conf import settings
from django.db import models
from django.utils import timezone

from taskmq.compat import PENDING

__all__ = ["ChordCounter", "GroupResult", "TaskResult"]

KEY_LENGTH = getattr(settings, "DJANGO_CELERY_RESULTS_TASK_ID_MAX_LENGTH", 255)
DETAILS = ("traceback", "meta", "periodic_task_name", "task_name", "task_args", "task_kwargs")
SUMMARY = ("task_id", "status", "result", "date_done", "worker")


def _indexes(**names: str) -> list[Any]:
    return [
        models.Index(fields=[field], name=f"django_cele_{name}_idx")
        for field, name in names.items()
    ]


class ExpiringManager(models.Manager):
    def get_all_expired(self, expires: float | timedelta) -> Any:
        """The rows that were last written longer ago than ``expires`` (seconds, if a number)."""
        age = expires if isinstance(expires, timedelta) else timedelta(seconds=expires)
        return self.filter(date_done__lt=timezone.now() - age)

    def delete_expired(self, expires: float | timedelta) -> None:
        """Delete the rows of `get_all_expired`."""
        self.get_all_expired(expires).delete()


class TaskResultManager(ExpiringManager):
    def get_task(self, task_id: str) -> Any:
        """The job's row, or an unsaved one that is ``PENDING``."""
        return self.filter(task_id=task_id).first() or self.model(task_id=task_id)

    def store_result(
        self,
        content_type: str,
        content_encoding: str,
        task_id: str,
        result: str | None,
        status: str,
        traceback: str | None = None,
        *,
        using: str | None = None,
        **details: Any,
    ) -> Any:
        """Create or overwrite the job's row. ``details`` are its other fields."""
        values = dict.fromkeys((*DETAILS, "worker")) | details
        values.update(content_type=content_type, content_encoding=content_encoding)
        values.update(result=result, status=status, traceback=traceback)
        return self.db_manager(using).update_or_create(values, task_id=task_id)[0]


class TaskResult(models.Model):
    """The state of a job. ``result``, ``task_args`` and ``task_kwargs`` hold JSON."""

    task_id = models.CharField("task ID", unique=True, max_length=KEY_LENGTH)
    task_name = models.CharField(max_length=KEY_LENGTH, null=True)
    periodic_task_name = models.CharField(max_length=255, null=True)
    status = models.CharField(default=PENDING, max_length=50)
    worker = models.CharField(null=True, default=None, max_length=100)
    task_args = models.TextField(null=True)
    task_kwargs = models.TextField(null=True)
    result = models.TextField(editable=False, default=None, null=True)
    traceback = models.TextField(null=True, blank=True)
    meta = models.TextField(editable=False, default=None, null=True)
    content_type = models.CharField(max_length=128)
    content_encoding = models.CharField(max_length=64)
    date_created = models.DateTimeField(auto_now_add=True)
    date_started = models.DateTimeField(default=None, null=True)
    date_done = models.DateTimeField(auto_now=True)

    objects = TaskResultManager()

    class Meta:
        ordering = ("-date_done",)
        indexes = _indexes(
            task_name="task_na_08aec9",
            status="status_9b6201",
            worker="worker_d54dd8",
            date_created="date_cr_f04a50",
            date_done="date_do_f59aad",
            periodic_task_name="periodi_1993cf",
        )

    def __str__(self) -> str:
        return f"<Task: {self.task_id} ({self.status})>"

    def as_dict(self) -> dict[str, Any]:
        """The fields that describe the job and its outcome."""
        return {name: self.serializable_value(name) for name in (*SUMMARY, *DETAILS)}


class GroupResult(models.Model):
    """A group that Celery saved. Native workflows write no such rows."""

    group_id = models.CharField(unique=True, max_length=KEY_LENGTH)
    result = models.TextField(editable=False, default=None, null=True)
    content_type = models.CharField(max_length=128)
    content_encoding = models.CharField(max_length=64)
    date_created = models.DateTimeField(auto_now_add=True)
    date_done = models.DateTimeField(auto_now=True)

    objects = ExpiringManager()

    class Meta:
        ordering = ("-date_done",)
        indexes = _indexes(date_created="date_cr_bd6c1d", date_done="date_do_caae0e")


class ChordCounter(models.Model):
    """A chord that django-celery-results has opened. Native workflows write no such rows."""

    group_id = models.CharField(unique=True, max_length=KEY_LENGTH)
    count = models.PositiveIntegerField()
    sub_tasks = models.TextField()

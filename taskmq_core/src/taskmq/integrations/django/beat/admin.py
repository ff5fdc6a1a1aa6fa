"""Admin pages for periodic tasks and their timing rules."""

# Django has no type annotations, so its base classes and decorators are Any.
# mypy: allow-subclassing-any, allow-untyped-decorators

from __future__ import annotations

from typing import Any

from django.contrib import admin, messages
from django.utils import timezone

from taskmq import ConfigError
from taskmq.errors import TaskmqError
from taskmq.integrations.django.project import active_app

from . import models
from .runs import call_of, next_run, schedule_in_code
from .source import CELERY_CLEANUP

__all__ = ["PeriodicTaskAdmin"]

TIMING = ("interval", "crontab", "clocked", "solar", "one_off", "start_time", "expires")
OPTIONS = ("queue", "priority", "headers", "expire_seconds")


class PeriodicTaskAdmin(admin.ModelAdmin):
    """Lists each task with its next run, or the reason why it cannot run."""

    list_display = ("name", "task", "enabled", "scheduler", "last_run_at", "status")
    list_filter = ("enabled", "one_off", "task")
    list_select_related = models.RULES
    search_fields = ("name", "task")
    actions = ("enable_tasks", "disable_tasks", "run_tasks")
    readonly_fields = ("last_run_at", "total_run_count")
    fieldsets = (
        (None, {"fields": ("name", "task", "args", "kwargs", "enabled", "description")}),
        ("Timing", {"fields": (*TIMING, *readonly_fields)}),
        ("Options", {"fields": OPTIONS, "classes": ("collapse",)}),
    )

    @admin.display(description="next run")
    def status(self, row: models.PeriodicTask) -> Any:
        app = active_app()
        app.load()
        if not row.enabled or row.task == CELERY_CLEANUP:
            return None
        try:
            if schedule_in_code(app, row):
                return "Defined in code; only Enabled applies here"
            call_of(app, row)
            due = next_run(row, app)
        except (ConfigError, OverflowError) as error:
            return f"Cannot run: {error}"
        return due if row.task in app.tasks else "This project has no task of that name"

    @admin.action(description="Enable the selected tasks", permissions=["change"])
    def enable_tasks(self, request: Any, rows: Any) -> None:
        count = rows.filter(enabled=False).update(enabled=True, date_changed=timezone.now())
        self.message_user(request, f"Enabled: {count}")

    @admin.action(description="Disable the selected tasks", permissions=["change"])
    def disable_tasks(self, request: Any, rows: Any) -> None:
        self.message_user(request, f"Disabled: {rows.update(enabled=False, last_run_at=None)}")

    @admin.action(description="Run the selected tasks now", permissions=["change"])
    def run_tasks(self, request: Any, rows: Any) -> None:
        app = active_app()
        app.load()
        for row in rows:
            try:
                job = call_of(app, row).submit()
            except TaskmqError as error:
                self.message_user(request, f"{row.name}: {error}", messages.ERROR)
            else:
                self.message_user(request, f"{row.name}: submitted job {job.id}")


admin.site.register(models.PeriodicTask, PeriodicTaskAdmin)
admin.site.register(
    [models.ClockedSchedule, models.CrontabSchedule, models.IntervalSchedule, models.SolarSchedule]
)

"""Admin pages for task results."""

# Django has no type annotations, so its base classes are Any.
# mypy: allow-subclassing-any

from __future__ import annotations

from typing import Any

from django.contrib import admin

from .models import GroupResult, TaskResult

__all__ = ["TaskResultAdmin"]


class ReadOnlyAdmin(admin.ModelAdmin):
    date_hierarchy = "date_done"

    def get_readonly_fields(self, request: Any, obj: Any = None) -> list[str]:
        return [field.name for field in self.opts.fields]

    def has_add_permission(self, request: Any) -> bool:
        return False


class TaskResultAdmin(ReadOnlyAdmin):
    """Rows can be viewed and deleted."""

    list_display = ("task_id", "task_name", "status", "date_done", "periodic_task_name", "worker")
    list_filter = ("status", "task_name", "periodic_task_name")
    search_fields = ("task_id", "task_name", "task_args", "task_kwargs")


admin.site.register(TaskResult, TaskResultAdmin)
admin.site.register(GroupResult, ReadOnlyAdmin)

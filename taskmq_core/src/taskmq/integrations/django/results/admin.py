"""Admin pages for task results."""

# Django has no type annotations, so its base classes are Any.
# mypy: allow-subclassing-any

from __future__ import annotations

from typing import Any

from django.contrib import admin

from taskmq.admin.masking.declared_parameters import parameters_for_display
from taskmq.admin.masking.names import SecretNames
from taskmq.admin.masking.redaction import Redaction, load_hook
from taskmq.admin.masking.reprs import mask_printed
from taskmq.codec import JSON, Payload
from taskmq.errors import TransportError
from taskmq.integrations import django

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

    def has_change_permission(self, request: Any, obj: Any = None) -> bool:
        return False  # a save would store the masks

    def get_object(self, request: Any, object_id: str, from_field: Any = None) -> Any:
        row = super().get_object(request, object_id, from_field)
        if row is not None:
            _mask(row)
        return row


def _mask(row: TaskResult) -> None:
    """With the secrets of the row's own arguments, and those that the store knows of its job."""
    runtime, task = django.app._runtime, row.task_name or ""
    hook = load_hook(runtime.config)
    try:
        (job,) = runtime.transport.get([row.task_id])
    except TransportError as error:
        row.task_args = row.task_kwargs = row.result = row.traceback = f"(hidden: {error})"
        return
    redaction = (
        Redaction(runtime, hook, job) if job else Redaction.of_call(runtime, hook, task, (), {})
    )
    parameters = parameters_for_display(runtime, task)
    names = SecretNames((*runtime.config.secret_names, *parameters.secret_names))
    args = mask_printed((row.task_args or "").strip('"'), names, parameters)
    kwargs = mask_printed((row.task_kwargs or "").strip('"'), names)
    redaction.secrets.add({*args.values, *kwargs.values})
    row.task_args, row.task_kwargs = (redaction.without_secrets(x.text) for x in (args, kwargs))
    row.traceback = redaction.text("traceback", row.traceback or "")
    if row.result and "json" in row.content_type:
        row.result = redaction.result(Payload(JSON, row.result.encode())).data.decode()


admin.site.register(TaskResult, TaskResultAdmin)
admin.site.register(GroupResult, ReadOnlyAdmin)

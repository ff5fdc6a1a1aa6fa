"""The entry for ``INSTALLED_APPS``."""

from __future__ import annotations

from taskmq import App
from taskmq.integrations.django import extension

__all__ = ["PeriodicTasksConfig"]


class PeriodicTasksConfig(extension.ExtensionConfig):
    """It has django-celery-beat's label, so tables, permissions and admin URLs stay the same."""

    name = "taskmq.integrations.django.beat"
    label = "django_celery_beat"
    verbose_name = "Periodic tasks"

    def attach(self, app: App) -> None:
        from .source import PeriodicTaskSource  # Models cannot be imported before Django's setup.

        app._runtime.schedule_sources.append(PeriodicTaskSource(app))

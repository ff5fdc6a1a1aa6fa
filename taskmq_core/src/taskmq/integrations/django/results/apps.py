"""The entry for ``INSTALLED_APPS``."""

from __future__ import annotations

from taskmq import App
from taskmq.errors import ConfigError
from taskmq.integrations.django import extension

__all__ = ["TaskResultsConfig"]


class TaskResultsConfig(extension.ExtensionConfig):
    """It has django-celery-results' label, so tables, permissions and admin URLs stay the same."""

    name = "taskmq.integrations.django.results"
    label = "django_celery_results"
    verbose_name = "Task results"

    def attach(self, app: App) -> None:
        # Models cannot be imported before Django's setup.
        from .recorder import ResultExpiry, ResultRecorder

        if app.config.encryption_keys:
            raise ConfigError(
                f"{self.name} copies results and errors to tables that encryption_keys does not "
                "cover: remove it from INSTALLED_APPS"
            )
        recorder = ResultRecorder(app)
        app.add_middleware(recorder)
        app.add_hook(recorder)
        if app._runtime.front_end.outcome_publisher is not None:
            app._runtime.front_end.outcome_publisher.recorders.append(recorder.after_run)
        app._runtime.schedule_sources.append(ResultExpiry(app))

"""The base class of installed apps that add to a `DjangoApp`."""

from __future__ import annotations

from django.apps import AppConfig

from taskmq import App

__all__ = ["ExtensionConfig"]


class ExtensionConfig(AppConfig):  # type: ignore[misc]  # Django has no type annotations
    """An entry of ``INSTALLED_APPS`` that `DjangoApp.load` attaches, once for each app."""

    default_auto_field = "django.db.models.AutoField"

    def attach(self, app: App) -> None:
        """Add middleware, hooks or schedule sources to ``app``."""
        raise NotImplementedError

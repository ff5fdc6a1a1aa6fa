"""`ConvertedDjangoApp`: the native app that takes the place of a Django project's Celery app."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from django.apps import apps
from django.db import transaction

from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.compat.app import ConvertedApp
from taskmq.compat.celery_messages import StoredOutcome
from taskmq.tasks.function_tasks import TaskBase

from .connections import ClosingConnections
from .lazy_app import DjangoApp

__all__ = ["ConvertedDjangoApp"]

RESULTS_APP = "taskmq.integrations.django.results"


class ConvertedDjangoApp(ConvertedApp, DjangoApp):
    """A `ConvertedApp` that is also a `DjangoApp`. It follows ``override_settings``.

    As in Celery, ``delay`` does not wait for a commit. With ``atomic``, every submit inside
    ``transaction.atomic()`` is part of that transaction, as for a `DjangoApp`.

    >>> app = ConvertedDjangoApp("shop")
    >>> app.config_from_object("django.conf:settings", namespace="CELERY")
    >>> app.autodiscover_tasks()
    """

    _isolates_tests = False  # Celery's tests use the configured broker.

    def __init__(
        self,
        main: str | None = None,
        *,
        broker: str | None = None,
        backend: str | None = None,
        config_source: object = None,
        namespace: str | None = None,
        task_cls: TaskBase | None = None,
        convert: bool = True,
        atomic: bool = False,
        **settings: Any,
    ) -> None:
        super().__init__(
            main,
            broker=broker,
            backend=backend,
            config_source=config_source,
            namespace=namespace,
            task_cls=task_cls,
            convert=convert,
            **settings,
        )
        self.is_atomic = atomic

    def _set_up(self) -> None:
        super()._set_up()
        keeps_persistent = follows_5_6(self.conf, Choice.PERSISTENT_CONNECTIONS)
        if apps.ready and not (keeps_persistent or self.conf.given("db_reuse_max")):
            self._runtime.middleware.prepend(ClosingConnections())  # ends after signal handlers

    def _discover(self) -> None:
        """Only `autodiscover_tasks` imports the tasks of installed apps."""

    def _default_packages(self) -> Iterable[str]:
        return [each.name for each in apps.get_app_configs()] if apps.ready else []

    def _on_commit(self, submit: Callable[[], object]) -> None:
        if self.is_atomic:
            submit()
        else:
            transaction.on_commit(submit)

    def _stored_outcome(self, task_id: str) -> StoredOutcome | None:
        if self.conf.result_backend != "django-db" or not apps.is_installed(RESULTS_APP):
            return super()._stored_outcome(task_id)
        from .results.outcomes import stored_outcome  # models need Django's setup

        return stored_outcome(task_id)

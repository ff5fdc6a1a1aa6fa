"""The Celery app that a `ConvertedApp` keeps for the tasks and results that are not its own."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from kombu.exceptions import OperationalError

from celery import Celery, states
from celery.app.task import Task as CeleryTask
from celery.backends.base import DisabledBackend
from taskmq import App, Call, ConfigError
from taskmq.base.celery.settings import SETTINGS
from taskmq.compat import ConvertedApp, celery_schedules
from taskmq.compat.broker import store_url
from taskmq.compat.celery_messages import CeleryMessages, StoredOutcome
from taskmq.errors import MessageError, TransportUnavailable
from taskmq.jobs.envelope import load
from taskmq.records import JobRecord
from taskmq_celery.codec import PREFIX
from taskmq_celery.wire.mode import broker_of

from .drain import CeleryJobs, is_celery_job
from .library_hooks import LibrarySignals, NativeTasksToo, within_default_base
from .options import call_options
from .project_app import ProvidesCurrentApp
from .remote_revocations import RemoteRevocations

__all__ = ["celery_jobs"]

INBOUND = "inbound"
"""The codec of a job that holds a message as the Redis store took it from Celery's list."""
DJANGO_ROWS = "django-db"
ROW_BACKEND = "celery._bridge.native.django_rows:RowBackend"
"""Takes the place of `DJANGO_ROWS`. It is imported after Django's setup, since it needs models."""


def celery_jobs(app: App) -> CeleryJobs:
    """The entry point ``taskmq.foreign_jobs``."""
    return ConvertedMessages(app) if isinstance(app, ConvertedApp) else CeleryJobs.of(app)


class ConvertedMessages(CeleryJobs, CeleryMessages, ProvidesCurrentApp):
    """A converted app's Celery messages. It reads no setting before its first use."""

    def __init__(self, app: ConvertedApp) -> None:
        tasks = NativeTasksToo()
        tasks.find_native = self._counterpart
        celery = Celery(
            app.main,
            set_as_current=False,
            fixups=[],
            task_cls=within_default_base(app, _task_class()),
            tasks=tasks,
        )
        if os.environ.get("CELERY_RESULT_BACKEND") == DJANGO_ROWS:
            celery.backend_cls = ROW_BACKEND
        celery.config_from_object(_Settings(app))
        super().__init__(app, celery)
        self._is_prepared = False

    def _counterpart(self, name: str) -> Any:
        task = self._app.tasks.find(name)
        return task and self._register(task)

    def prepare(self) -> None:
        super().prepare()
        if self._is_prepared:
            return
        self._is_prepared = True
        app, conf = self._app, self.celery.conf
        app.add_hook(LibrarySignals())
        broker = broker_of(conf)
        if broker.has_celery_queues and conf.worker_enable_remote_control:
            app.add_hook(RemoteRevocations(self.celery))
        # These are the periodic tasks that libraries have added to the current app.
        reverse = broker.reverses_priorities
        app.schedule(*celery_schedules(conf.beat_schedule, reverse_priorities=reverse, conf=conf))

    def send_task(self, name: str, *args: Any, **options: Any) -> Any:
        return self.celery.send_task(name, *args, **options)

    def send_call(self, call: Call[Any]) -> str:
        options = call_options(self.celery, call.with_)
        if options.get("queue") == self._app.config.default_queue:
            del options["queue"]  # A library's task may name its own.
        signature = self.celery.signature(call.task.name, call.args, dict(call.kwargs))
        try:
            return str(signature.apply_async(**options).id)
        except OperationalError as error:
            raise TransportUnavailable(str(error)) from error
        except Exception as error:  # a serializer, a router or the broker has refused it
            raise MessageError(f"{call.task.name} was not sent: {error!r}") from error

    def run_command(self, argv: Sequence[str] | None) -> None:
        from celery.bin.celery import celery  # producers never need the command line

        celery.main(args=argv, prog_name="celery", default_map={"app": _path_of(self._app)})

    def may_own(self, record: JobRecord) -> bool:
        if not record.envelope:  # It has succeeded.
            return record.result is None or record.result.codec.startswith(PREFIX)
        try:
            envelope = load(record.envelope)
        except MessageError:
            return True
        return envelope.codec == INBOUND or is_celery_job(envelope)

    def outcome(self, task_id: str) -> StoredOutcome | None:
        backend = self.celery.backend
        if (
            isinstance(backend, DisabledBackend)
            or str(self.celery.conf.result_backend)[:3] == "rpc"
        ):
            return None  # Only its sender could read an rpc:// result.
        meta = backend.get_task_meta(task_id, cache=False)
        if meta["status"] == states.PENDING:
            return None
        return StoredOutcome(meta["status"], meta["result"], meta.get("traceback"))

    def forget(self, task_id: str) -> None:
        if self.outcome(task_id) is not None:
            self.celery.backend.forget(task_id)

    def revoke(self, task_id: str, *, terminate: bool) -> None:
        self.celery.control.revoke(task_id, terminate=terminate)


def _task_class() -> type[CeleryTask]:
    if "django" not in sys.modules or not os.environ.get("DJANGO_SETTINGS_MODULE"):
        return CeleryTask
    from celery.contrib.django.task import DjangoTask  # needs Django

    return DjangoTask


def _path_of(app: App) -> str:
    for module, namespace in list(sys.modules.items()):
        for name, value in list(getattr(namespace, "__dict__", {}).items()):
            if value is app and not module.startswith("taskmq."):
                return f"{module}:{name}"
    raise ConfigError("assign the app to a variable of a module, so that a worker can find it")


class _Settings(Mapping[str, Any]):
    """A live view of the converted app's settings, with the values that Celery expects."""

    def __init__(self, app: ConvertedApp) -> None:
        self._conf = app.conf

    def __getitem__(self, name: str) -> Any:
        if name == "beat_schedule" or not name.islower():
            raise KeyError(name)
        if name == "taskmq_wire" and store_url(self._conf).startswith("amqp"):
            # With a store, the default is native jobs. Other services need messages.
            return "celery"
        if name == "timezone":
            return self._conf.timezone
        value = self._conf.given(name, self)
        if value is self:
            raise KeyError(name)
        if name == "result_backend" and value == DJANGO_ROWS:
            return ROW_BACKEND
        if name == "task_queues" and value and all(isinstance(each, str) for each in value):
            return value if isinstance(value, Mapping) else {each: {} for each in value}
        return value

    def __iter__(self) -> Iterator[str]:
        return iter(
            [name for name in self._conf.written().values() if name in SETTINGS and name in self]
        )

    def __len__(self) -> int:
        return sum(1 for _ in self)

"""`ConvertedApp`: the native app that takes the place of ``Celery(...)``."""

from __future__ import annotations

import dataclasses
import importlib.util
import logging
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, ClassVar, TypeVar, cast

from taskmq import Result, TaskContext
from taskmq import Task as NativeTask
from taskmq.base.celery.start_method import start_method_of_billiard
from taskmq.base.first_use import cached_property
from taskmq.call import Call
from taskmq.errors import ConfigError
from taskmq.frontend.eager import OutcomePublisher
from taskmq.frontend.lazy_app import LazyApp
from taskmq.frontend.tasks import (
    ForeignJobs,
    FrontEnd,
    FunctionTask,
    TaskBase,
    apply_default_base,
    celery_jobs,
    is_defined_again,
    is_free_for,
    set_adopter,
)
from taskmq.jobs.envelope import Envelope
from taskmq.records import Failure
from taskmq.schedule import Schedule
from taskmq.transport import Delivery
from taskmq.transport.documents import termination_signals

from . import all_apps
from .app_signals import AppSignal
from .async_result import AsyncResult, as_stored
from .broker import reverses_priorities
from .call_options import native_options
from .celery_messages import CeleryMessages, ForeignTask, StoredOutcome
from .celery_methods import Computed, add_celery_methods, remove_celery_methods
from .config import config_of, is_celery_installed, limits_of_workers, warnings_about
from .control import CeleryControl
from .direct_calls import request_of, running_task
from .eager_results import ObjectCodec
from .error_arguments import describe_with_values
from .handover import HandoverResult
from .inline import RunningFrontEnd
from .routes import declared_queues, router_of
from .schedules import Named, celery_schedules, periodic_entry
from .send_task import send_known_task
from .settings import CelerySettings
from .signals import on_signal
from .signature import Signature
from .task_states import report_start
from .usage_warnings import warn_of_form

__all__ = ["ConvertedApp"]

logger = logging.getLogger("taskmq.app")

R = TypeVar("R")
Packages = Iterable[str] | Callable[[], Iterable[str]]


class _ConvertedFrontEnd(RunningFrontEnd):
    app: ConvertedApp

    converts_plain_arguments = False
    celery_task_options = frozenset({"priority", "track_started"})

    def refresh_settings(self) -> None:
        """Read the source again at the first submit, and whenever its eager mode has changed."""
        app = self.app
        if app.conf.watched_values() != app._watched_values:
            with app._reading:
                app.finalize()
                app._read_again()
        for name, task in tuple(app._unranked.items()):  # The broker decides which end is first.
            given = {"priority": task._taskmq_spec.celery_options["priority"]}
            task.policy = dataclasses.replace(task.policy, **native_options(app.conf, name, given))
            app._unranked.pop(name, None)

    def before_opening_store(self) -> None:
        app = self.app
        if app._runtime.is_eager:
            if self.eager_result_codec is None:
                app.add_codec(ObjectCodec())
                self.eager_result_codec = ObjectCodec.name
        elif not app.config.transport:
            raise ConfigError("no broker is set: set broker_url, or the variable CELERY_BROKER_URL")

    def default_worker_queues(self) -> tuple[str, ...]:
        return self.app.default_worker_queues()

    def celery_settings(self) -> CelerySettings:
        return self.app.conf

    def limits_left_to_workers(self) -> tuple[float | None, float | None] | None:
        return limits_of_workers(self.app.conf)

    def request_of(self, task: NativeTask[..., Any]) -> TaskContext:
        return request_of(task, is_kept=True)

    @property
    def kills_after_sigterm(self) -> bool:  # type: ignore[override]  # The engine only reads it.
        return bool(self.app.conf.given("taskmq_kill_after_terminate", True))

    def termination_signal(self, delivery: Delivery) -> int:
        return termination_signals.read(self.app.transport, delivery.job_id)

    def hides_termination(self, task: NativeTask[..., Any]) -> bool:
        return self.app.tasks.find(task.name) is task  # A Celery message reports its own.

    def failure_of(self, error: BaseException, envelope: Envelope) -> Failure:
        return describe_with_values(error)

    def plain_result(self, result: object) -> object:
        return as_stored(result)

    def on_bind(self, task: NativeTask[..., Any]) -> None:
        app = self.app
        # Built-in tasks and stand-ins are not in the registry.
        if "tasks" in vars(app) and task.name in app.tasks:
            add_celery_methods(task)
            spec = task._taskmq_spec
            if spec.celery_options.get("priority") is not None:
                task._taskmq_change(declared_options=spec.declared_options | {"priority"})
                app._unranked[task.name] = task
            if spec.celery_options.get("track_started") or getattr(task, "track_started", False):
                on_signal(app, "task_prerun", sender=task)(report_start)

    def on_unbind(self, task: NativeTask[..., Any]) -> None:
        remove_celery_methods(task)

    def foreign_jobs(self) -> ForeignJobs[NativeTask[..., Any]] | None:
        return self.app.celery_messages

    def foreign_task(self, name: str) -> NativeTask[..., Any] | None:
        app = self.app
        if app._runtime.foreign is None or app.tasks.find(name) or app.celery_messages is None:
            return None
        return ForeignTask(app, name, app.celery_messages.send_call)


class ConvertedApp(LazyApp):
    """A native app that is configured with Celery's settings, and has Celery's defaults.

    The settings are translated on first use, and again when `conf` changes. One that cannot be
    honoured raises `ConfigError` then, and `load` logs those that have no effect.
    ``taskmq_<field>`` sets a field of `Config` directly. ``convert`` is the default of the task
    option of that name.

    Its tasks have `CeleryMethods`.

    While taskmq's ``celery`` package is installed, workers also run Celery messages, `result` also
    reads Celery's result backend, and tasks that the app does not define are sent as messages.

    >>> app = ConvertedApp("shop", broker="redis://localhost")
    >>> app.config_from_object("shop.celeryconfig")
    """

    _front_end_class: ClassVar[type[FrontEnd]] = _ConvertedFrontEnd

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
        **settings: Any,
    ) -> None:
        if settings.pop("celery_calls", True) is False:  # The 0.5.0 codemod wrote True.
            raise ConfigError(
                "celery_calls=False is no longer supported: remove it. Then use task.submit() for "
                "a taskmq.Result, and task.policy.retry for the retry policy"
            )
        self._converts = convert
        self._unranked: dict[str, NativeTask[..., Any]] = {}
        self.main = main
        self.conf = CelerySettings(self._on_change, namespace)
        """The settings, under Celery's names."""
        self._packages: list[tuple[Packages, str | None]] = []
        self._added_schedules: list[Schedule] = []
        self.periodic_entries: dict[str, dict[str, Any]] = {}
        """The entries from `add_periodic_task`, by name."""
        self.on_after_configure = AppSignal("on_after_configure", sender=self, source=self.conf)
        self.on_after_finalize = AppSignal("on_after_finalize", sender=self)
        self._is_loaded = False
        self._watched_values: list[object] | None = None
        super().__init__(
            lambda: config_of(self.conf),
            include=self.task_modules,
            router=lambda: router_of(self.conf),
            schedules=self._all_schedules,
            base=task_cls,
        )
        self._runtime.front_end.default_start_method = start_method_of_billiard
        self._runtime.front_end.outcome_publisher = publisher = OutcomePublisher(self._runtime)
        self.add_hook(publisher)
        all_apps.register(self)
        given = {"broker_url": broker, "result_backend": backend, **settings}
        self.conf.update({name: value for name, value in given.items() if value is not None})
        if config_source is not None:
            self.config_from_object(config_source)

    # -- settings ----------------------------------------------------------------------------

    def config_from_object(
        self, obj: object, silent: bool = False, force: bool = False, namespace: str | None = None
    ) -> None:
        """Read settings from a mapping, an object, or the import path of one.

        With ``namespace="CELERY"``, ``broker_url`` is ``CELERY_BROKER_URL``. With ``silent``, a
        path need not exist. With ``force``, it is imported at once.
        """
        self.conf.set_source(obj, namespace, is_optional=silent)
        if force:
            self.conf.written()

    def config_from_envvar(
        self, variable_name: str, silent: bool = False, force: bool = False
    ) -> None:
        """`config_from_object` with the path in a variable. Raises `ConfigError`."""
        if path := os.environ.get(variable_name):
            self.config_from_object(path, silent, force)
        elif not silent:
            raise ConfigError(f"set {variable_name} to the name of the settings module")

    def _on_change(self) -> None:
        with self._reading:
            if self._has_read_settings:
                self._follow_settings()
                self._set_schedules(self.config)

    def _follow_settings(self) -> None:
        super()._follow_settings()
        self._watched_values = None

    def _read_again(self) -> None:
        with self._reading:
            self._on_change()
            self._watched_values = self.conf.watched_values()

    def default_worker_queues(self) -> tuple[str, ...]:
        """The queues of ``task_queues``, or else the default queue alone, as in Celery."""
        self.load()
        return tuple(declared_queues(self.conf)) or (self.config.default_queue,)

    def queues(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys((*super().queues(), *declared_queues(self.conf))))

    # -- tasks -------------------------------------------------------------------------------

    @property
    def Task(self) -> TaskBase:  # noqa: N802  # Celery's name
        """The default base class. Assigning one also applies it to the existing tasks."""
        return self._base or NativeTask

    @Task.setter
    def Task(self, base: TaskBase) -> None:  # noqa: N802  # Celery's name
        self._base = base
        for each in self.tasks:
            remove_celery_methods(each)
            apply_default_base(each, base)
            self._runtime.front_end.on_bind(each)

    def gen_task_name(self, name: str, module: str) -> str:
        """The name of a function's task that has no ``name=``. A subclass can override this."""
        return f"{self.main if module == '__main__' and self.main else module}.{name}"

    def register(self, task: Any) -> Any:
        if isinstance(task, FunctionTask) and task._app is None:
            is_overridden = getattr(self.gen_task_name, "__func__", None) is not _DEFAULT_NAMING
            if is_overridden and task._taskmq_spec.has_default_name:
                task.name = self.gen_task_name(task.__name__, task.__module__)
        known = self.tasks.find(task.name) if isinstance(task, NativeTask) else None
        if known is not None and known is task and known._app is self:
            return task  # Other threads may be using it, so its class must not change.
        if known is not None and is_defined_again(known, task):
            return known
        is_new = isinstance(task, FunctionTask) and is_free_for(task, self)
        if is_new and not self._converts and "convert" not in task._taskmq_spec.declared_options:
            task.policy = dataclasses.replace(task.policy, convert=False)
            vars(task)["convert"] = False
            task._taskmq_change()
        return super().register(task)

    def set_default(self) -> None:
        """Take the app-less tasks back from an app that was created later."""
        set_adopter(self)

    set_current = set_default

    @staticmethod
    def current() -> ConvertedApp:
        """The app that was created or made the default last. Raises `ConfigError`."""
        return all_apps.current()

    def autodiscover_tasks(
        self,
        packages: Packages | None = None,
        related_name: str | None = "tasks",
        force: bool = False,
    ) -> None:
        """Make `load` import the module ``related_name`` of each package that has one. With
        ``force``, they are imported at once."""
        self._packages.append((packages or self._default_packages, related_name))
        if force:
            self.include(*self.task_modules())

    def _default_packages(self) -> Iterable[str]:
        return ()

    def task_modules(self) -> Iterator[str]:
        """The modules that `load` imports."""
        for modules in (self.conf.imports, self.conf.include):
            yield from [modules] if isinstance(modules, str) else modules or ()
        for packages, related_name in self._packages:
            for package in packages() if callable(packages) else packages:
                name = f"{package}.{related_name}" if related_name else package
                if _exists(name):
                    yield name

    def finalize(self) -> None:
        """Call the receivers of both app signals. `load` and the first submit also do that."""
        self.on_after_configure.send()
        self.on_after_finalize.send()

    def _set_up(self) -> None:
        self.on_after_configure.send_and_close()
        super()._set_up()
        self.on_after_finalize.send_and_close()

    def _load(self) -> None:
        super()._load()
        if not self._is_loaded:
            self._is_loaded = True
            self._read_again()  # The imported modules may have added routes or schedules.
            for warning in warnings_about(self.conf):
                logger.warning("%s", warning)

    def submit(self, call: Call[R], *, connection: object | None = None) -> Result[R]:
        """In eager mode, the value of a task that ignores its result can be read too."""
        self._runtime.front_end.refresh_settings()
        call = call.options(store_result=True) if self._runtime.is_eager else call
        return super().submit(call, connection=connection)

    def submit_many(
        self, calls: Sequence[Call[R]], *, connection: object | None = None
    ) -> list[Result[R]]:
        self._runtime.front_end.refresh_settings()
        return super().submit_many(calls, connection=connection)

    # -- schedules ---------------------------------------------------------------------------

    def schedule(self, *schedules: Schedule, default_tz: str | None = None) -> None:
        """Define schedules. A cron schedule without a zone follows the ``timezone`` setting."""
        schedules = tuple(each.with_default_tz(default_tz) for each in schedules)
        with self._reading:
            if self._has_read_settings:
                super().schedule(*schedules)
            self._added_schedules += schedules

    def add_periodic_task(
        self,
        schedule: object,
        sig: Named | Signature | str,
        args: Iterable[Any] | None = (),
        kwargs: Mapping[str, Any] | None = None,
        name: str | None = None,
        **options: Any,
    ) -> str:
        """Add an entry to ``beat_schedule`` for a task or a task's name, with Celery's options.
        Return the entry's name, which is the same as in Celery. Raises `ConfigError`."""
        if isinstance(sig, Signature):
            full = sig.clone(args, kwargs, **options)
            sig, args, kwargs, options = full.name, full.args, full.kwargs, full.options
        default_name, entry = periodic_entry(sig, tuple(args or ()), dict(kwargs or {}))
        name = name or default_name
        with self._reading:
            self.periodic_entries[name] = entry | {"schedule": schedule, "options": options}
            if self._has_read_settings:
                self._set_schedules(self.config)
        return name

    def _all_schedules(self) -> list[Schedule]:
        given, entries = self.conf.beat_schedule, self.periodic_entries
        if isinstance(given, dict):
            given.update(entries)  # Code that reads the setting expects them there.
        if isinstance(given, Mapping):
            entries = {**given, **entries}
            given = ()
        reverse = reverses_priorities(self.conf)
        converted = celery_schedules(entries, reverse_priorities=reverse, conf=self.conf)
        return [*(given or ()), *converted, *self._added_schedules]

    # -- Celery's call forms -----------------------------------------------------------------

    def AsyncResult(self, *args: Any, **options: Any) -> AsyncResult:  # noqa: N802  # Celery's name
        """A `taskmq.compat.AsyncResult` of this app."""
        warn_of_form("app.AsyncResult", self)
        return AsyncResult(*args, **{"app": self, **options})

    @Computed
    def current_task(self) -> NativeTask[..., Any] | None:
        """The task that is running or being called, or ``None``."""
        warn_of_form("current_task", self)
        return running_task()

    @cached_property
    def control(self) -> CeleryControl:
        """Celery's ``revoke``, ``purge``, ``ping`` and ``inspect``."""
        return CeleryControl(self)

    def _on_commit(self, submit: Callable[[], object]) -> None:
        raise ConfigError(
            "delay_on_commit and apply_async_on_commit need a ConvertedDjangoApp: use that, or "
            "task.submit(..., connection=...)"
        )

    # -- Celery messages ---------------------------------------------------------------------

    @cached_property
    def celery_messages(self) -> CeleryMessages | None:
        """``None`` without taskmq's ``celery`` package."""
        if not is_celery_installed():
            return None
        return cast("CeleryMessages | None", celery_jobs(self))

    def send_task(self, name: str, *args: Any, **options: Any) -> Any:
        """``Celery.send_task``. A task of this app gets a native job. Any other call is a Celery
        message, and raises `ConfigError` without taskmq's ``celery`` package."""
        warn_of_form("app.send_task", self)
        if name not in self.tasks and (self.config.encryption_keys or not self.celery_messages):
            self.load()
        if name in self.tasks:
            return send_known_task(self, self.tasks[name], *args, **options)
        instead = "use app.call(name, ...).submit() if a native worker runs this task"
        if self.config.encryption_keys:
            raise ConfigError(f"encryption_keys cannot encrypt a Celery message: {instead}")
        sent = self._needing(f"send_task({name!r})", instead).send_task(name, *args, **options)
        return AsyncResult(sent.id, app=self)

    def start(self, argv: Sequence[str] | None = None) -> None:
        """Run ``celery worker`` or ``celery beat`` for this app, with these arguments or those of
        the process. Raises `ConfigError` without taskmq's ``celery`` package."""
        self._needing("start()", "use the taskmq command").run_command(argv)

    worker_main = start

    def _needing(self, use: str, instead: str) -> CeleryMessages:
        if self.celery_messages is None:
            raise ConfigError(f"{use} needs taskmq's celery package: install it, or {instead}")
        return self.celery_messages

    def result(self, job_id: str) -> Result[Any]:
        """The handle of a job, or of a task that was sent before the app was converted."""
        if self._runtime.is_eager:
            return super().result(job_id)
        return HandoverResult(self, job_id, self._drained, self._stored_outcome)

    @property
    def _drained(self) -> CeleryMessages | None:
        return self.celery_messages if self.config.drain_celery else None

    def _stored_outcome(self, task_id: str) -> StoredOutcome | None:
        return self._drained.outcome(task_id) if self._drained else None


_DEFAULT_NAMING = ConvertedApp.gen_task_name


def _exists(module: str) -> bool:
    try:
        return importlib.util.find_spec(module) is not None
    except ModuleNotFoundError as error:
        if error.name is None or not f"{module}.".startswith(f"{error.name}."):
            raise  # one of the package's own imports
        return False

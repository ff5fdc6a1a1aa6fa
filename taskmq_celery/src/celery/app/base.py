"""The Celery application."""

from __future__ import annotations

import logging
import os
import platform
import sys
import threading
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, tzinfo
from operator import attrgetter
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, ClassVar

from kombu.clocks import LamportClock
from kombu.utils.imports import symbol_by_name
from kombu.utils.uuid import uuid

from celery import _providers
from celery._bridge.app.connections import Connected
from celery._bridge.app.engine_access import HasEngine
from celery._bridge.publishing.reply_queues import reply_queue_name
from celery._state import (
    _connect_on_native_task,
    _deregister_app,
    _register_app,
    _set_current_app,
    connect_on_app_finalize,
    get_current_app,
    get_current_task,
    get_current_worker_task,
    native_declaration,
    note_task_options,
    set_default_app,
    thread_id,
)
from celery.local import PromiseProxy, Subscriptable
from celery.utils.dispatch import Signal
from celery.utils.time import timezone, to_utc
from taskmq.base.first_use import SetupLock, cached_property

from . import builtins  # noqa: F401  # registers the built-in tasks
from .configuration import Configured
from .declared import Declared
from .sending import Sending
from .utils import DEPRECATED, Settings, appstr

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

    from celery.backends.base import Backend
    from celery.canvas import Signature

    from . import task as tasks_module

__all__ = ("Celery",)

logger = logging.getLogger(__name__)

DJANGO_FIXUP = "celery.fixups.django:fixup"
REDIS_BACKENDS = (
    "redis://",
    "rediss://",
    "sentinel://",
    "rediscluster:",
    "redisscluster:",
    "redis+cluster:",
    "rediss+cluster:",
)


class Celery(Configured, Connected, Declared, HasEngine, Sending, Subscriptable):
    """An application: its configuration, its tasks, and how to call and run them.

    >>> app = Celery("proj", broker="sqlite:///jobs.db", backend="rpc://", include=["proj.tasks"])
    >>> @app.task(bind=True, autoretry_for=(OSError,), retry_backoff=True)
    ... def fetch(self, url): ...

    Any setting may be given as a keyword argument. Tasks are created when the app is finalized,
    which happens on first use. With ``autofinalize=False``, using them before ``finalize()`` raises
    ``RuntimeError``.
    """

    SYSTEM = platform.system()
    IS_macOS = SYSTEM == "Darwin"
    IS_WINDOWS = SYSTEM == "Windows"

    backend_cls: Any = None
    control_cls: Any = "celery.app.control:Control"
    events_cls: Any = "celery.app.events:Events"
    loader_cls: Any = None
    log_cls = "celery.app.log:Logging"
    Pickler: Any
    """Rebuilds an app from ``__reduce_v1__``."""

    use_fast_trace_task = False
    """Whether `Request.execute_using_pool` uses `fast_trace_task`, and so the process's app."""

    builtin_fixups: ClassVar[set[str]] = {DJANGO_FIXUP}

    def __init__(  # Celery's signature
        self,
        main: str | None = None,
        loader: Any = None,
        backend: Any = None,
        amqp: Any = None,
        events: Any = None,
        log: Any = None,
        control: Any = None,
        set_as_current: bool = True,
        tasks: Any = None,
        broker: str | None = None,
        include: Iterable[str] | None = None,
        changes: dict[str, Any] | None = None,
        config_source: Any = None,
        fixups: Iterable[str] | None = None,
        task_cls: Any = None,
        autofinalize: bool = True,
        namespace: str | None = None,
        strict_typing: bool = True,
        config_source_silent: bool = False,
        **kwargs: Any,
    ) -> None:
        self.main = main
        self.amqp_cls = amqp or self.amqp_cls
        self.events_cls = events or self.events_cls
        self.loader_cls = loader or self._default_loader()
        self.log_cls = log or self.log_cls
        self.control_cls = control or self.control_cls
        self._custom_task_cls_used = bool(task_cls)
        self.task_cls = task_cls or self.task_cls
        self.set_as_current = set_as_current
        self.autofinalize = autofinalize
        self.strict_typing = strict_typing
        self.clock = LamportClock()
        self.configured = False
        self.finalized = False
        self.user_options: defaultdict[str, set[Any]] = defaultdict(set)
        self.steps: defaultdict[str, set[Any]] = defaultdict(set)
        self.fixups = set(self.builtin_fixups if fixups is None else fixups)
        self._config_source = config_source
        self._config_source_silent = config_source_silent
        self._finalize_mutex = SetupLock()  # for the settings, the tasks and the engine
        self._pending: deque[PromiseProxy] = deque()
        self._discoveries: list[Callable[[], None]] = []
        self._tasks = self._registry(tasks)
        self._engine = None
        self._on_rejected: Callable[[Any, Exception], None] | None = None
        """Set by a worker: called with each broker message that is not a valid task."""
        self._eventers: dict[str, Any] = {}  # each worker's event sender, by hostname
        self._pool_callers: dict[str, Any] = {}  # each worker's `pool_caller`, by hostname
        self._timezone: tzinfo | None = None
        self._pool = None
        self._templates, self._redis_clients = {}, {}
        self._backend: Any = None
        self._is_green_worker = False
        self._worker_loop: AbstractEventLoop | None = None  # runs a worker's async tasks
        self._backends, self._shared_backend = threading.local(), SimpleNamespace()
        given = {"broker_url": broker, "result_backend": backend, "include": include}
        written = {name: value for name, value in given.items() if value is not None}
        self._written = {**(changes or {}), **written}
        self._namespace = namespace
        self.conf.update(kwargs)

        # Subclasses may define it as a method, as in old Celery versions.
        if not hasattr(type(self), "on_configure"):
            self.on_configure = Signal(name="app.on_configure")
        self.on_after_configure = Signal(name="app.on_after_configure", providing_args={"source"})
        self.on_after_finalize = Signal(name="app.on_after_finalize")
        self.on_after_fork = Signal(name="app.on_after_fork")
        self._fixups = self._install_fixups()
        if self.set_as_current:
            self.set_current()
        self.on_init()
        _register_app(self)

    @cached_property
    def conf(self) -> Settings:  # type: ignore[override]  # the mixins only declare it
        """The configuration, whose source is read when a setting is first needed."""
        return Settings.reading(
            self._load_config,
            self._written,
            namespace=self._namespace,
            loaded=self._config_loaded,
            changed=self._config_changed,
            lock=self._finalize_mutex,
        )

    def _install_fixups(self) -> list[Any]:
        if self.fixups == {DJANGO_FIXUP} and not os.environ.get("DJANGO_SETTINGS_MODULE"):
            return []  # avoid importing the fixup
        return [found for found in (symbol_by_name(each)(self) for each in self.fixups) if found]

    def on_init(self) -> None:
        """Called at the end of ``__init__``; for subclasses."""

    def _default_loader(self) -> Any:
        return os.environ.get("CELERY_LOADER") or self.loader_cls or "celery.loaders.app:AppLoader"

    # -- current and default app -------------------------------------------------------------

    def set_current(self) -> None:
        """Make this the current app of the thread."""
        _set_current_app(self)

    def set_default(self) -> None:
        """Make this the app of every thread that has no current app of its own."""
        set_default_app(self)

    def close(self) -> None:
        """Release the store and broker connections. They reopen on the next use."""
        if self._engine is not None:
            from celery._bridge.engine import close_engine

            close_engine(self)
        self._forget_publishers()
        self._close_pool()
        backend = vars(self._backends).pop("backend", None)
        if backend is not None:
            vars(self._backends).clear()
            if hasattr(backend, "close"):  # third-party backends may lack it
                backend.close()
        _deregister_app(self)

    def __enter__(self) -> Celery:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {appstr(self)}>"

    def __reduce__(self) -> tuple[Any, ...]:
        return _unpickle_app_v2, (type(self), self.__reduce_keys__())

    def __reduce_v1__(self) -> tuple[Any, ...]:
        """The pickle format from before Celery 3.1, which `Pickler` rebuilds."""
        return _unpickle_app, (type(self), self.Pickler, *self.__reduce_args__())

    def __reduce_keys__(self) -> dict[str, Any]:
        """The constructor keywords of a pickled app. Subclasses add their own."""
        changes = self.conf.changes
        del changes[DEPRECATED]
        return {
            "main": self.main,
            "changes": changes,
            "loader": self.loader_cls,
            "backend": self.backend_cls,
            "amqp": self.amqp_cls,
            "events": self.events_cls,
            "log": self.log_cls,
            "control": self.control_cls,
            "fixups": self.fixups,
            "config_source": self._config_source,
            "config_source_silent": self._config_source_silent,
            "task_cls": self.task_cls if self._custom_task_cls_used else None,
            "namespace": self.namespace,
        }

    def __reduce_args__(self) -> tuple[Any, ...]:
        """The arguments of `AppPickler.build_standard_kwargs`."""
        keys = self.__reduce_keys__()
        names = ("main", "changes", "loader", "backend", "amqp", "events", "log", "control")
        return (
            *(keys[name] for name in names),
            False,
            keys["config_source"],
            keys["config_source_silent"],
        )

    # -- command line ------------------------------------------------------------------------

    def start(self, argv: list[str] | None = None) -> None:
        """Run the ``celery`` command with these arguments, or those of the process."""
        command = _providers.command_line()
        try:
            command.main(
                args=argv,
                prog_name="celery",
                standalone_mode=False,
                default_map={"app": self},
            )
        except Exception as error:
            if not hasattr(error, "exit_code"):  # not a click exception
                raise
            error.show()  # type: ignore[attr-defined]  # a click exception
            raise SystemExit(error.exit_code) from None

    def worker_main(self, argv: list[str] | None = None) -> None:
        """Run ``celery worker`` with these arguments, or those of the process."""
        arguments = sys.argv[1:] if argv is None else argv
        if "worker" not in arguments:
            raise ValueError(
                "The worker sub-command must be specified in argv.\n"
                "Use app.start() to programmatically start other commands."
            )
        self.start(argv=arguments)

    @cached_property
    def Worker(self) -> type:  # noqa: N802  # Celery's name
        """The worker class, bound to this app."""
        return self.subclass_with_self("celery.apps.worker:Worker")

    @cached_property
    def WorkController(self) -> type:  # noqa: N802  # Celery's name
        """The base of the worker class, bound to this app."""
        return self.subclass_with_self("celery.worker:WorkController")

    @cached_property
    def Beat(self) -> type:  # noqa: N802  # Celery's name
        """The beat class, bound to this app."""
        return self.subclass_with_self("celery.apps.beat:Beat")

    # -- tasks -------------------------------------------------------------------------------

    def task(self, *args: Any, **opts: Any) -> Any:
        """Make a function a task: ``@app.task`` or ``@app.task(bind=True, queue="email")``.

        Options become attributes of the task. The task is created on first use or when the app is
        finalized; until then, the decorator's result is a proxy.
        """
        native = native_declaration.get()
        if native is not None and native[0] is self and self._finalizing_pid is None:
            return native[1](*args, **opts)
        lazy = opts.pop("lazy", True)
        shared = opts.pop("shared", True)
        apply_filter = opts.pop("filter", None) or (lambda task: task)

        note_task_options(opts)

        def decorate(function: Callable[..., Any]) -> Any:
            if shared:
                connect_on_app_finalize(_shared_with(self, function, opts))
            if not lazy or self.finalized:
                return apply_filter(self._task_from_fun(function, **opts))
            promise = PromiseProxy(self._pending_task, (function,), opts)
            self._pending.append(promise)
            return apply_filter(promise)

        if not args:
            return decorate
        if len(args) == 1:
            if callable(args[0]):
                return decorate(*args)
            raise TypeError("argument 1 to @task() must be a callable")
        raise TypeError(f"@task() takes exactly 1 argument ({len(args) + len(opts)} given)")

    # -- time ---------------------------------------------------------------------------------

    def now(self) -> datetime:
        """The current time, aware, in the app's time zone."""
        # Tests written for Celery set the time by patching `to_utc` in this module.
        return to_utc(datetime.now(timezone.utc)).astimezone(self.timezone)

    @property
    def timezone(self) -> tzinfo:
        """The ``timezone`` setting. It defaults to UTC, or to local time if ``enable_utc`` is off.

        An assigned value overrides the setting until it is deleted.
        """
        if self._timezone is not None:
            return self._timezone
        if zone := self.conf.timezone:
            return timezone.get_timezone(zone)
        return timezone.utc if self.conf.enable_utc else timezone.local

    @timezone.setter
    def timezone(self, zone: tzinfo | str) -> None:
        self._timezone = timezone.get_timezone(zone)

    @timezone.deleter
    def timezone(self) -> None:
        self._timezone = None

    def uses_utc_timezone(self) -> bool:
        """Whether the app's time zone is UTC."""
        return self.timezone == timezone.utc

    # -- signatures, results and control -----------------------------------------------------

    def signature(self, *args: Any, **kwargs: Any) -> Signature:
        """A signature bound to this app."""
        kwargs["app"] = self
        from celery.canvas import signature

        instance: Signature = signature(*args, **kwargs)
        return instance

    @cached_property
    def AsyncResult(self) -> Any:  # noqa: N802  # Celery's name
        """The result class, bound to this app."""
        return self.subclass_with_self("celery.result:AsyncResult")

    @cached_property
    def ResultSet(self) -> Any:  # noqa: N802  # Celery's name
        """The result set class, bound to this app."""
        return self.subclass_with_self("celery.result:ResultSet")

    @cached_property
    def GroupResult(self) -> Any:  # noqa: N802  # Celery's name
        """The group result class, bound to this app."""
        return self.subclass_with_self("celery.result:GroupResult")

    @cached_property
    def control(self) -> Any:
        """Remote control: see `celery.app.control`."""
        return symbol_by_name(self.control_cls)(app=self)

    @cached_property
    def events(self) -> Any:
        """Monitoring events: see `celery.events`."""
        return symbol_by_name(self.events_cls)(app=self)

    @property
    def backend(self) -> Backend:
        """The result backend: see `celery.app.backends`. An assigned backend overrides the
        setting."""
        if self._backend is not None:
            return self._backend  # type: ignore[no-any-return]  # assigned by the application
        local, conf = self._backends, self.conf
        seen = os.getpid(), self.backend_cls, conf.revision
        if conf.is_live or getattr(local, "seen", None) != seen:
            local.found, local.seen = self._find_backend(), seen
        return local.found  # type: ignore[no-any-return]  # set just above

    @backend.setter
    def backend(self, value: Any) -> None:
        self._backend = value

    def _find_backend(self) -> Any:
        """The backend for the current settings, recreated when they change."""
        # One per thread, as in Celery: third-party backends may not be thread-safe.
        spec = self.backend_cls or self.conf.result_backend
        shared = self.conf.get("result_backend_thread_safe", False)
        if self._is_green_worker and str(spec).startswith(REDIS_BACKENDS):
            shared = True  # or each task would build a client and connect
        holder: Any = self._shared_backend if shared else self._backends
        if getattr(holder, "key", None) != (os.getpid(), spec):
            from celery.app.backends import backend_for

            holder.backend = backend_for(self, spec)
            holder.key = os.getpid(), spec
        return holder.backend

    @property
    def current_task(self) -> tasks_module.Task | None:
        """The task that runs in this thread."""
        return get_current_task()

    @property
    def current_worker_task(self) -> tasks_module.Task | None:
        """The task that a worker runs in this thread."""
        return get_current_worker_task()

    @cached_property
    def oid(self) -> str:
        """An id of this app in this process."""
        return uuid()

    @property
    def thread_oid(self) -> str:
        """An id of this app in this process and thread: the name of its ``rpc://`` reply queue."""
        return reply_queue_name(self.oid, os.getpid(), thread_id())

    @cached_property
    def log(self) -> Any:
        """Logging setup: see `celery.app.log`."""
        return symbol_by_name(self.log_cls)(app=self)

    def setup_security(
        self,
        allowed_serializers: Iterable[str] | None = None,
        key: str | None = None,
        key_password: bytes | None = None,
        cert: str | None = None,
        store: str | None = None,
        digest: str = "sha256",
        serializer: str = "json",
    ) -> None:
        """Sign messages, and refuse unsigned ones: see `celery.security`."""
        from celery.security import setup_security

        setup_security(
            allowed_serializers, key, key_password, cert, store, digest, serializer, app=self
        )

    def select_queues(self, queues: Any = None) -> None:
        """Consume from these queues only."""
        self.amqp.queues.select(queues)

    def bugreport(self) -> str:
        """Versions and settings for a bug report, without passwords and keys."""
        from .report import bugreport

        report: str = bugreport(self)
        return report

    # -- schedules ---------------------------------------------------------------------------

    def add_periodic_task(
        self,
        schedule: Any,
        sig: Any,
        args: Any = (),
        kwargs: Mapping[str, Any] | None = None,
        name: str | None = None,
        **opts: Any,
    ) -> str:
        """Add a signature or a task to ``beat_schedule``, and return the entry's name."""
        if not hasattr(sig, "clone"):
            sig = self.signature(sig.name)
        sig = sig.clone(args, dict(kwargs or {})) if args or kwargs else sig
        entry = {
            "schedule": schedule,
            "task": sig.name,
            "args": sig.args,
            "kwargs": sig.kwargs,
            "options": {**sig.options, **opts},
        }
        key = name or repr(sig)
        if not name and key in self.conf.beat_schedule:
            logger.warning(
                "Periodic task key='%s' shadowed a previous unnamed periodic task. "
                "Pass a name kwarg to add_periodic_task to silence this warning.",
                key,
            )
        self.conf.beat_schedule[key] = entry
        return key

    # -- classes of this app -----------------------------------------------------------------

    def subclass_with_self(
        self,
        Class: Any,  # noqa: N803  # Celery's name
        name: str | None = None,
        attribute: str = "app",
        reverse: str | None = None,
        keep_reduce: bool = False,
        **kw: Any,
    ) -> type:
        """A subclass whose attribute ``app`` is this app."""
        base = symbol_by_name(Class)
        attributes = {
            attribute: self,
            "__module__": base.__module__,
            "__doc__": base.__doc__,
            **kw,
        }
        return type(name or base.__name__, (base,), attributes)


App = Celery  # an old name
PendingConfiguration = Settings  # Celery's class for `conf` before it is loaded


def _adopt_native_task(task: Any) -> None:
    from celery._bridge.native.adoption import adopt  # loads the engine

    adopt(task)


_connect_on_native_task(_adopt_native_task)


def _shared_with(
    owner: Celery, function: Callable[..., Any], options: dict[str, Any]
) -> Callable[[Celery], Any]:
    """A finalize callback that adds one app's task to every other app."""

    def share(app: Celery) -> Any:
        return None if app is owner else app._task_from_fun(function, **options)

    return share


def _unpickle_app(cls: type[Celery], pickler: Any, *args: Any) -> Celery:
    instance: Celery = pickler()(cls, *args)
    return instance


def _unpickle_appattr(name: str, args: tuple[Any, ...]) -> Any:
    """Celery's pickles of ``app.AsyncResult`` and ``app.GroupResult`` name this function."""
    return attrgetter(name)(get_current_app())(*args)


def _unpickle_app_v2(cls: type[Celery], kwargs: dict[str, Any]) -> Celery:
    return cls(**{**kwargs, "set_as_current": False})

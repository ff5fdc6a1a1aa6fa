"""Apps and tasks, and what is shared between apps."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import taskmq_celery  # noqa: F401  # keeps the old paths of moved modules importable
from celery import _state
from celery._state import app_or_default, disable_trace, enable_trace
from celery.local import Proxy
from taskmq.base.celery.releases import follows_5_7

from .base import Celery

__all__ = (
    "AppPickler",
    "Celery",
    "app_or_default",
    "bugreport",
    "default_app",
    "disable_trace",
    "enable_trace",
    "pop_current_task",
    "push_current_task",
    "shared_task",
)

default_app: Any = Proxy(lambda: _state.default_app)


class AppPickler:
    """Rebuilds a pickled app (`Celery.Pickler`). Subclass it to pickle more state."""

    def __call__(self, cls: type[Celery], *args: Any) -> Celery:
        kwargs = self.build_kwargs(*args)
        app = self.construct(cls, **kwargs)
        self.prepare(app, **kwargs)
        return app

    def prepare(self, app: Celery, **kwargs: Any) -> None:
        """Apply the old app's configuration changes to the new app."""
        app.conf.update(kwargs["changes"])

    def build_kwargs(self, *args: Any) -> dict[str, Any]:
        """Convert `Celery.__reduce_args__` to the keyword arguments of `construct`."""
        return self.build_standard_kwargs(*args)

    def build_standard_kwargs(
        self,
        main: str | None,
        changes: dict[str, Any] | None,
        loader: Any,
        backend: Any,
        amqp: Any,
        events: Any,
        log: Any,
        control: Any,
        accept_magic_kwargs: bool,
        config_source: Any = None,
        config_source_silent: bool = False,
    ) -> dict[str, Any]:
        """Map these arguments to the keywords of `Celery`. ``accept_magic_kwargs`` is ignored."""
        return {
            "main": main,
            "changes": changes or {},
            "loader": loader,
            "backend": backend,
            "amqp": amqp,
            "events": events,
            "log": log,
            "control": control,
            "set_as_current": False,
            "config_source": config_source,
            "config_source_silent": config_source_silent,
        }

    def construct(self, cls: type[Celery], **kwargs: Any) -> Celery:
        """Create the app, without making it the current one."""
        return cls(**kwargs)


Celery.Pickler = AppPickler


def push_current_task(obj: Any) -> None:
    """Make a task this thread's current task."""
    _state._task_stack.push(obj)


pop_current_task = _state._task_stack.pop


def bugreport(app: Celery | None = None) -> str:
    """Versions and settings, for a bug report."""
    return app_or_default(app).bugreport()


_shared: dict[int, tuple[Proxy, Callable[..., Any], Callable[[Celery], Any]]] = {}
"""Each proxy from `shared_task` by its id, with its function and the call that registers it."""


def shared_task(*args: Any, **kwargs: Any) -> Any:
    """Define a task for every app: ``@shared_task`` or ``@shared_task(bind=True)``.

    Use it in libraries, and in modules that are imported before an app exists. It returns a proxy
    for the task in whichever app is current at the time of use.
    """

    def share(**options: Any) -> Callable[[Callable[..., Any]], Any]:
        _state.note_task_options(options)

        def decorate(function: Callable[..., Any]) -> Any:
            name, inner = options.get("name"), None
            if id(function) in _shared:  # decorated twice: this task calls the inner one
                if follows_5_7(_state.known_settings):
                    raise TypeError("shared_task is applied more than once to one function")
                _, function, inner = _shared[id(function)]

            def register(app: Celery) -> Any:
                return app._task_from_fun(function if inner is None else inner(app), **options)

            # Register with future apps, and with the apps that are already finalized.
            _state.connect_on_app_finalize(register)
            for app in list(_state._get_active_apps()):
                if app.finalized:
                    with app._finalize_mutex:
                        register(app)

            def task_of_current_app() -> Any:
                app = _state.get_current_app()
                return app.tasks[name or app.gen_task_name(function.__name__, function.__module__)]

            proxy = Proxy(task_of_current_app)
            _shared[id(proxy)] = proxy, function, register
            return proxy

        return decorate

    if len(args) == 1 and callable(args[0]):
        return share(**kwargs)(args[0])
    return share(*args, **kwargs)

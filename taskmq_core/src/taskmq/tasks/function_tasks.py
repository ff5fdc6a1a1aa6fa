"""Turn a function into a task, with an optional base class."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from taskmq.base.introspection.signatures import signature_of
from taskmq.base.name_advice import suggestion
from taskmq.codec import JSON
from taskmq.errors import ConfigError
from taskmq.jobs.policy import TaskPolicy

from .spec import HOOKS
from .task import CoroutineTask, FunctionTask, Task, option_values, options_of_class, task_name

__all__ = ["TaskBase", "apply_default_base", "is_defined_again", "task_of"]

TaskBase = type[Task[..., Any]]


def task_of(
    function: Callable[..., Any],
    *,
    name: str | None,
    options: dict[str, Any],
    bind: bool,
    base: TaskBase | None = None,
) -> FunctionTask[..., Any]:
    """Build the task for a function. ``options`` override the policy of ``base``. Raises
    `ConfigError`."""
    kind: type[FunctionTask[..., Any]]
    celery = _celery_options(options.get("celery", {}))
    name, bind, base = celery.pop("name", name), celery.pop("bind", bind), celery.pop("base", base)
    is_default_name = not name
    if is_default_name and "celery" in options:
        name = _celery_name(function)
    hooks = {each: options[each] for each in HOOKS if each in options}
    options = _serializer_as_codec(
        {k: v for k, v in options.items() if k not in (*hooks, "celery")}
    )
    kind = CoroutineTask if inspect.iscoroutinefunction(function) else FunctionTask
    given = frozenset(options)
    is_celerys = _is_celery_class(base)
    if base is not None and base is not Task and not is_celerys:
        _check(base, function)
        if not _takes_any_arguments(base.__init__):
            _refuse_constructor(base)
        options = option_values(base) | options
        extra = {each: options.pop(each) for each in base._extra_options if each in options}
        kind = type(base.__name__, (base, kind), {"__module__": base.__module__, **extra})
    made = kind(function, name=name, policy=_policy(options), bind=bind)
    if "__wrapped__" not in vars(made):
        raise ConfigError(f"{kind.__name__}.__init__ must call super().__init__(*args, **kwargs)")
    made._taskmq_change(
        declared_options=given | options_of_class(kind),
        celery_base=base if is_celerys else None,
        celery_options=celery,
        has_default_name=is_default_name,
    )
    for each, hook in hooks.items():
        if not callable(hook):
            raise ConfigError(f"{each} must be a function, got {hook!r}")
        vars(made)[each] = partial(hook, made)
    return made


def apply_default_base(task: Task[..., Any], base: TaskBase | None) -> None:
    """Give an adopted function task the ``run`` and hooks of its app's base, unless it names a base
    itself. Its policy stays. Raises `ConfigError`."""
    kind = getattr(task, "_plain_class", type(task))
    if not isinstance(task, FunctionTask) or kind not in (FunctionTask, CoroutineTask):
        return
    if base is not None and base is not Task:
        _check(base, task.__wrapped__)
        _refuse_constructor(base)  # The task exists already.
        kind = type(base.__name__, (base, kind), {"_plain_class": kind})
    task.__class__ = kind
    is_wrapped = base is not None and base.run is not Task.run
    task._taskmq_change(entry=None if is_wrapped else task._taskmq_spec.function)


def is_defined_again(known: Task[..., Any], task: Task[..., Any]) -> bool:
    """Whether the definition of a function task has run again. Celery keeps the first task."""
    first, second = (each._taskmq_spec.declared for each in (known, task))
    first, second = first and inspect.unwrap(first), second and inspect.unwrap(second)
    return (
        known is not task
        and inspect.isfunction(first)
        and inspect.isfunction(second)
        and first.__code__ == second.__code__
    )


def _celery_options(given: object) -> dict[str, Any]:
    if not isinstance(given, Mapping):
        raise ConfigError(f"celery= must be a dict of Celery's task options, got {given!r}")
    return dict(given)


def _celery_name(function: Callable[..., Any]) -> str:
    """Celery leaves out the class or function around the definition."""
    native = task_name(function)
    module = native.removesuffix(function.__qualname__.replace(".<locals>", ""))
    return module + function.__name__


def _is_celery_class(base: object) -> bool:
    return isinstance(base, type) and not issubclass(base, Task) and hasattr(base, "apply_async")


def _check(base: TaskBase, function: Callable[..., Any]) -> None:
    """Check that ``base`` can be the base class of a function task."""
    given: object = base
    if not isinstance(given, type) or not issubclass(given, Task):
        raise ConfigError(f"base= must be a subclass of taskmq.Task, got {given!r}")
    if issubclass(given, FunctionTask):
        raise ConfigError(
            f"base= must be a subclass of taskmq.Task, not of FunctionTask, got {given!r}"
        )
    if given.run is Task.run:
        return
    if inspect.iscoroutinefunction(given.run) != inspect.iscoroutinefunction(function):
        raise ConfigError(
            f"base={given.__name__}: its run() and the task {getattr(function, '__name__', '')} "
            "must both be `async def`, or both be plain functions"
        )


def _takes_any_arguments(function: Callable[..., Any]) -> bool:
    kinds = [each.kind for each in signature_of(function).parameters.values()]
    return kinds[1:] == [inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD]


def _refuse_constructor(base: TaskBase) -> None:
    if base.__init__ is not Task.__init__:
        raise ConfigError(
            f"base={base.__name__}: this base class must not define __init__. Create its state "
            "with functools.cached_property, or name it on each task and pass *args and **kwargs "
            "to super().__init__"
        )


def _serializer_as_codec(options: dict[str, Any]) -> dict[str, Any]:
    """``serializer=`` is another name for ``codec=``. The built-in ones write the same JSON."""
    if "serializer" not in options:
        return options
    others = dict(options)
    name = others.pop("serializer")
    if "codec" in others:
        raise ConfigError("serializer= and codec= are the same option: pass only one")
    if name == "typed":
        raise ConfigError("serializer='typed' applies to a whole app: set it in Config(...)")
    if name == "pickle":
        raise ConfigError(
            "serializer='pickle' is not supported, because reading it can run code: annotate the "
            "parameters, or use app.register_codec for your types"
        )
    return {**others, "codec": JSON if name == "msgspec" else name}


def _policy(options: dict[str, Any]) -> TaskPolicy:
    unknown = [name for name in options if name not in TaskPolicy.__dataclass_fields__]
    if unknown:
        hint = suggestion("option", unknown[0], TaskPolicy.__dataclass_fields__)
        raise ConfigError(f"no task option {unknown[0]!r}{hint}")
    return TaskPolicy(**options)

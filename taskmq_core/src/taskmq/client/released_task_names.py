"""The undocumented names that `Task` had up to 0.4.0. The engine reads none of them.

Reading one reads the task's spec. An override still reaches the engine, through the spec, if it has
the form that the name had then. Anything else of that name is the class's own, such as a method
``body(self, user)`` beside ``run``.
"""

from __future__ import annotations

import inspect
import typing
from collections.abc import Callable
from contextlib import suppress
from dataclasses import MISSING, fields
from itertools import takewhile
from typing import TYPE_CHECKING, Any

from _taskmq_signatures import signature_of
from taskmq.injection import Injection
from taskmq.model.task_limits import Rules
from taskmq.model.value_checks import ValueCheck
from taskmq.task_spec import HOOKS, TaskSpec, is_default, is_variadic

from .adoption import find_app
from .binding import DEFAULTS

if TYPE_CHECKING:
    from taskmq.tasks import Task

__all__ = ["ReleasedTaskNames", "with_overrides"]

Fits = Callable[[object], bool]


def _instance_of(*kinds: type) -> Fits:
    return lambda value: isinstance(value, kinds)


def _or_none(fits: Fits) -> Fits:
    return lambda value: value is None or fits(value)


def _takes(*names: str) -> Fits:
    """For a callable with these parameters, or with as many required ones, or with ``*args``."""

    def fits(value: object) -> bool:
        if not callable(value):
            return False
        try:
            signature = signature_of(value)
            given = signature.bind(*names).arguments
        except (TypeError, ValueError):
            return False
        found = signature.parameters
        return all(found[name].default is found[name].empty or name in names for name in given)

    return fits


def _is_callable(value: object) -> bool:
    return callable(value)


def _is_hook_names(value: object) -> bool:
    return isinstance(value, frozenset) and value <= set(HOOKS)


def _is_type_hint(value: object) -> bool:
    return isinstance(value, type) or typing.get_origin(value) is not None


MEMBERS: dict[str, tuple[str, Fits]] = {
    "body": ("body", _is_callable),
    "function": ("function", _is_callable),
    "is_async": ("is_async", _instance_of(bool)),
    "runs_coroutine": ("runs_coroutine", _instance_of(bool)),
    "hooks": ("hooks", _is_hook_names),
    "declared_signature": ("declared_signature", _instance_of(inspect.Signature)),
    "call_signature": ("call_signature", _instance_of(inspect.Signature)),
    "check": ("check", _takes("args", "kwargs")),
    "flow": ("rules", _instance_of(Rules)),
    "converter": ("converter", _or_none(_takes("args", "kwargs"))),
    "type_check": ("type_check", _or_none(_takes("args", "kwargs", "codecs", "codec"))),
    "result_type": ("result_type", _or_none(_is_type_hint)),
    "result_check": ("result_check", _or_none(_instance_of(ValueCheck))),
    "injection": ("injection", _instance_of(Injection)),
    "celery_base": ("celery_base", _or_none(_instance_of(type))),
    "retry_name": ("retry_name", _instance_of(str)),
    "shares_context": ("shares_context", _instance_of(bool)),
    "applies_middleware": ("applies_middleware", _instance_of(bool)),
}
"""For each name: its member of the spec, and the test for an override's released form."""
BINDING: dict[str, Fits] = {
    "bind": _takes("app"),
    "unbind": _takes(),
    "is_free_for": _takes("app"),
    "find_injected": _takes("app"),
}
NAMES = frozenset({*MEMBERS, *BINDING})


class _Forward:
    """Reads a member of the spec without its override, which may call ``super().body``."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._member = MEMBERS[name][0]

    def __get__(self, task: Task[..., Any] | None, owner: type | None = None) -> Any:
        if task is None:
            return vars(TaskSpec).get(self._member)
        return object.__getattribute__(task._taskmq_spec, self._member)


class ReleasedTaskNames:
    """A base class of `Task`. Its members are ``Any``, so subclasses can choose their types."""

    body: Any = _Forward()
    function: Any = _Forward()
    is_async: Any = _Forward()
    runs_coroutine: Any = _Forward()
    hooks: Any = _Forward()
    declared_signature: Any = _Forward()
    call_signature: Any = _Forward()
    flow: Any = _Forward()
    converter: Any = _Forward()
    type_check: Any = _Forward()
    result_type: Any = _Forward()
    result_check: Any = _Forward()
    injection: Any = _Forward()
    celery_base: Any = _Forward()
    retry_name: Any = _Forward()
    shares_context: Any = _Forward()
    applies_middleware: Any = _Forward()

    if TYPE_CHECKING:
        signature: Any
        has_app: Any
        check: Any
        bind: Any
        unbind: Any
        is_free_for: Any
        find_injected: Any
    else:

        @property
        def signature(self):
            return self._taskmq_spec.call_signature

        @property
        def has_app(self):
            return self._app is not None

        def check(self, args, kwargs):
            if self._app is None and not self._taskmq_spec.fits(args, kwargs):
                find_app(self)
            TaskSpec.check(self._taskmq_spec, args, kwargs)

        def bind(self, app):
            DEFAULTS["bind"](self, app)

        def unbind(self):
            DEFAULTS["unbind"](self)

        def is_free_for(self, app):
            return DEFAULTS["is_free_for"](self, app)

        def find_injected(self, app):
            DEFAULTS["find_injected"](self, app)

        def __setattr__(self, name, value):
            super().__setattr__(name, value)
            _follow(self, name)

        def __delattr__(self, name):
            super().__delattr__(name)
            _follow(self, name)


class _OverriddenSpec(TaskSpec):
    """Reads some members from the task. A property can have another value for each job."""

    overrides: dict[str, str]
    """The task's name for each of these members."""

    def __getattribute__(self, member: str) -> Any:
        own = object.__getattribute__(self, "__dict__")
        if (name := own["overrides"].get(member)) is not None:
            task = own["task"]
            if not _is_computed(task, name):
                return getattr(task, name)
            # A property that raises is the class's own: it needs the state of a running job.
            with suppress(Exception):
                if MEMBERS[name][1](value := getattr(task, name)):
                    return value
        return object.__getattribute__(self, member)


def with_overrides(spec: TaskSpec, **changes: Any) -> TaskSpec:
    """A copy of a spec with these changes, which follows the overrides that its task has now."""
    values = {each.name: vars(spec)[each.name] for each in fields(TaskSpec)} | changes
    task = values["task"]
    plain = TaskSpec(**values)
    names = _overridden(task, plain)
    values["custom_binding"] = {name: getattr(task, name) for name in names if name in BINDING}
    overrides = {MEMBERS[name][0]: name for name in names if name in MEMBERS}
    if not overrides:
        return TaskSpec(**values)
    made = object.__new__(_OverriddenSpec)
    object.__getattribute__(made, "__dict__").update(values, overrides=overrides)
    return made


def _follow(task: Task[..., Any], name: str) -> None:
    """Update the spec after an attribute has changed, unless that is and was the class's own."""
    if name not in NAMES or (spec := vars(task).get("_taskmq_spec")) is None:
        return
    before = [*vars(spec).get("overrides", {}).values(), *spec.custom_binding]
    if name in before or name in _overridden(task, spec):
        task._taskmq_change()


def _overridden(task: Task[..., Any], spec: TaskSpec) -> list[str]:
    classes = takewhile(lambda each: each is not ReleasedTaskNames, type(task).__mro__)
    of_classes = {name for each in classes for name in NAMES.intersection(vars(each))}
    if spec.declared is not None:
        of_classes -= {"body", "function"}  # A function task's own have always hidden them.
    names = of_classes | NAMES.intersection(vars(task))
    return [name for name in names if _has_released_form(task, name, spec)]


def _has_released_form(task: Task[..., Any], name: str, spec: TaskSpec) -> bool:
    if _is_computed(task, name):
        return name in MEMBERS  # Its value is tested each time that it is read.
    fits = BINDING.get(name) or MEMBERS[name][1]
    if not fits(getattr(task, name, MISSING)):
        return False
    if name == "function":  # Only a `run` without parameters of its own passes them on.
        return spec.declared is not None or is_variadic(signature_of(spec.run))
    if name == "body" and name not in vars(task):
        return is_default(spec.run)  # Otherwise it is a helper of `run`.
    return True


def _is_computed(task: Task[..., Any], name: str) -> bool:
    """Whether the name is a property of any kind, such as Django's ``cached_property``."""
    found = next(vars(each)[name] for each in type(task).__mro__ if name in vars(each))
    is_method = callable(found) or isinstance(found, classmethod | _Forward)
    return hasattr(type(found), "__get__") and not is_method

"""``@app.task(pydantic=True)``: arguments and results that are pydantic models.

Messages hold plain values, so a model argument is sent as the result of `model_dump`. Before the
task's function runs, the parameters annotated as models are validated. A returned model is dumped.
"""

from __future__ import annotations

import functools
import importlib
import inspect
import typing
from collections.abc import Callable, Mapping
from types import ModuleType
from typing import TYPE_CHECKING, Any

from celery.exceptions import ImproperlyConfigured
from celery.utils.annotations import annotation_issubclass, get_optional_arg
from taskmq.base.introspection.signatures import annotations_of, signature_of

if TYPE_CHECKING:
    from .base import Celery

__all__ = ("dump_arguments", "pydantic_wrapper")

MISSING = "You need to install pydantic to use pydantic model serialization."


def pydantic_wrapper(
    app: Celery,
    task_fun: Callable[..., Any],
    task_name: str,
    strict: bool | None = None,
    context: Mapping[str, Any] | None = None,
    dump_kwargs: Mapping[str, Any] | None = None,
) -> Callable[..., Any]:
    """``task_fun`` with its arguments validated and its result dumped.

    Validators find ``celery_app`` and ``celery_task_name`` in their context. Pydantic is imported
    when the task is called; `ImproperlyConfigured` if it is not installed.
    """
    models = _Models(app, task_fun, task_name, strict, context, dump_kwargs)

    def call_validated(args: Any, kwargs: dict[str, Any]) -> Any:
        call = models.signature.bind(*args, **kwargs)
        for name, value in call.arguments.items():
            model = models.of_parameter(name, value)
            if model is not None:
                call.arguments[name] = models.validated(model, value)
        return task_fun(*call.args, **call.kwargs)

    @functools.wraps(task_fun)
    def sync_wrapper(*args: Any, **kwargs: Any) -> Any:
        return models.dumped_result(call_validated(args, kwargs))

    @functools.wraps(task_fun)
    async def async_wrapper(*args: Any, **kwargs: Any) -> Any:
        return models.dumped_result(await call_validated(args, kwargs))

    wrapper = async_wrapper if inspect.iscoroutinefunction(task_fun) else sync_wrapper
    vars(wrapper)["__models__"] = models  # for `dump_arguments`
    return wrapper


def dump_arguments(run: Any, args: Any, kwargs: Any) -> tuple[Any, Any]:
    """Dump the model arguments of a call that the task can restore exactly.

    A model is left unchanged if the task would not get an equal one: a field is not dumped, it is a
    subclass of the expected model, or a validator fails here. Other arguments are returned as they
    are.
    """
    models: _Models | None = getattr(run, "__models__", None)
    if models is None or not models.in_use:
        return args, kwargs
    if isinstance(args, (list, tuple)) and args:
        changed = [models.plain(name, value) for name, value in models.positional(args)]
        changed += args[len(changed) :]
        if any(new is not old for new, old in zip(changed, args, strict=True)):
            args = changed if isinstance(args, list) else tuple(changed)
    if isinstance(kwargs, Mapping) and kwargs:
        named = {name: models.plain(name, value) for name, value in kwargs.items()}
        if any(named[name] is not value for name, value in kwargs.items()):
            kwargs = named
    return args, kwargs


class _Models:
    """The pydantic models in one task's signature."""

    def __init__(
        self,
        app: Celery,
        function: Callable[..., Any],
        task_name: str,
        strict: bool | None,
        context: Mapping[str, Any] | None,
        dump_kwargs: Mapping[str, Any] | None,
    ) -> None:
        self.function = function
        self.signature = signature_of(function)
        self.validate_options = {
            "strict": strict,
            "context": {
                "celery_app": app,
                "celery_task_name": task_name,
                **(context or {}),
            },
        }
        self.dump_kwargs = {"mode": "json", **(dump_kwargs or {})}

    @functools.cached_property
    def pydantic(self) -> ModuleType:
        try:
            return importlib.import_module("pydantic")
        except ModuleNotFoundError as error:
            raise ImproperlyConfigured(MISSING) from error

    @functools.cached_property
    def annotations(self) -> dict[str, Any]:
        try:
            return typing.get_type_hints(self.function)  # noqa: TID251  # all or none, as in Celery
        except (AttributeError, NameError, TypeError):  # a name that only a type checker can see
            return {
                name: annotation
                for name, annotation in annotations_of(self.function).items()
                if not isinstance(annotation, str)
            }

    @property
    def in_use(self) -> bool:
        """Whether a parameter is annotated as a model."""
        return any(name != "return" and self._model(name) for name in self.annotations)

    def _model(self, name: str) -> Any:
        annotation = self.annotations.get(name)
        wanted = get_optional_arg(annotation) or annotation
        if wanted is None or not annotation_issubclass(wanted, self.pydantic.BaseModel):
            return None
        kind = self.signature.parameters.get(name)
        variadic = (inspect.Parameter.VAR_KEYWORD, inspect.Parameter.VAR_POSITIONAL)
        return None if kind is not None and kind.kind in variadic else wanted

    def of_parameter(self, name: str, value: Any) -> Any:
        """The model that a value is to be validated as; ``None`` for no model."""
        if value is None and get_optional_arg(self.annotations.get(name)) is not None:
            return None
        return self._model(name) if name in self.signature.parameters else None

    def validated(self, model: Any, value: Any) -> Any:
        return model.model_validate(value, **self.validate_options)

    def dumped_result(self, value: Any) -> Any:
        if isinstance(value, self.pydantic.BaseModel) and self._model("return"):
            return value.model_dump(**self.dump_kwargs)
        return value

    def positional(self, args: Any) -> list[tuple[str, Any]]:
        """The arguments that have a parameter of their own, with its name."""
        kinds = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
        names = [
            parameter.name
            for parameter in self.signature.parameters.values()
            if parameter.kind in kinds
        ]
        bound = names[self.bound_parameters :]
        return list(zip(bound, args, strict=False))

    bound_parameters = 0
    """The number of leading parameters that the caller does not pass: 1 for a bound task."""

    def plain(self, name: str, value: Any) -> Any:
        """A model as a plain value, if validating that gives an equal model; otherwise
        ``value``."""
        if not isinstance(value, self.pydantic.BaseModel) or hasattr(value, "__json__"):
            return value
        model = self.of_parameter(name, value)
        if model is None:
            return value
        try:
            dumped = value.model_dump(**self.dump_kwargs)
            restored = self.validated(model, dumped)
        except Exception:  # the serializer will report the error
            return value
        return dumped if type(restored) is type(value) and restored == value else value

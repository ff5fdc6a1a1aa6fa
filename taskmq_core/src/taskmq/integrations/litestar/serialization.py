"""The application's type encoders and decoders for arguments and results."""

from __future__ import annotations

import inspect
from collections.abc import Collection, Iterator
from pathlib import PurePath
from typing import Any, get_args, get_origin
from uuid import UUID

import msgspec
from litestar import Litestar
from litestar.serialization import default_deserializer, default_serializer

from taskmq import App, ConfigError, Task
from taskmq.base.introspection.annotations import Unresolved, hints_of
from taskmq.base.introspection.signatures import annotations_of
from taskmq.codec import TypeAdapter
from taskmq.codec.argument_conversion import needs_conversion
from taskmq.jobs.value_checks import accepts_json

__all__ = ["Serialization"]

JSON_TYPES = (dict, list, str, int, float, bool)
ENCODED_BY_DEFAULT = (PurePath, UUID, str, int, float, bytes, set, frozenset)
"""Litestar encodes their subclasses without loss. It masks secrets, so those are not listed."""
DECODED_BY_DEFAULT = (PurePath, UUID)


class Serialization:
    """Encodes custom types as the application's handlers do, and checks task annotations."""

    def __init__(self, web: Litestar, app: App) -> None:
        self._codecs = app.codecs
        self._namespace = web.signature_namespace
        # Litestar adds encoders for pydantic's own classes, which taskmq handles more strictly.
        self._encoders = dict(web.type_encoders or {})
        self._own = {kind for kind in self._encoders if not kind.__module__.startswith("pydantic")}
        self._decoders = list(web.type_decoders or ())
        self.adapter = TypeAdapter(handles=self._handles, encode=self._encode, decode=self._decode)

    def _handles(self, kind: type) -> bool:
        if kind in JSON_TYPES:
            return False
        if not self._own.isdisjoint(kind.__mro__):
            return True
        if any(base.__module__.startswith("pydantic") for base in kind.__mro__):
            return False
        return self._decodes(kind)

    def _encodes(self, kind: type) -> bool:
        if not self._own.isdisjoint(kind.__mro__) or issubclass(kind, ENCODED_BY_DEFAULT):
            return True
        return kind.__module__ in ("ipaddress", "collections", "re")  # Litestar's other defaults

    def _decodes(self, kind: type) -> bool:
        if issubclass(kind, DECODED_BY_DEFAULT):
            return True
        return any(predicate(kind) for predicate, _ in self._decoders)

    def _encode(self, value: Any) -> Any:
        return default_serializer(value, self._encoders)

    def _decode(self, kind: Any, value: Any) -> Any:
        return default_deserializer(kind, value, self._decoders)

    def apply_namespace(self, task: Task[..., Any]) -> None:
        """Resolve annotations that need ``signature_namespace``, as Litestar does for handlers."""
        function = inspect.unwrap(getattr(task, "__wrapped__", task._taskmq_spec.function))
        function = function.__func__ if inspect.ismethod(function) else function
        if not self._namespace or not inspect.isfunction(function):
            return
        plain = hints_of(function)
        for name, hint in hints_of(function, include_extras=True, names=self._namespace).items():
            if isinstance(plain[name], Unresolved) and not isinstance(hint, Unresolved):
                function.__annotations__ = {**annotations_of(function), name: hint}

    def check(self, task: Task[..., Any], injected: Collection[str], *, final: bool) -> None:
        """Raise `ConfigError` for an argument or result that would not arrive as annotated.

        Until ``final``, an annotation may name something that is defined later.
        """
        if not task.policy.convert or task.policy.codec is not None:
            return
        for name, hint in hints_of(task._taskmq_spec.function).items():
            if name in injected or (name == "return" and task.policy.store_result is False):
                continue
            if isinstance(hint, Unresolved) and not final:
                continue
            try:
                problem = self._problem(hint)
            except NameError as error:
                problem = _unresolved(str(error)) if final else None
            if problem is not None:
                where = "its result" if name == "return" else f"parameter {name!r}"
                raise ConfigError(f"task {task.name!r}: {where} {problem}")

    def _problem(self, hint: Any) -> str | None:
        if isinstance(hint, Unresolved):
            return _unresolved(hint.reason)
        adapters = self._codecs.adapters
        if adapters.decoder(hint) is not None:
            return None
        try:
            kinds = list(_custom_types(msgspec.inspect.type_info(hint), set()))
        except TypeError as error:
            parts = list(_classes(hint))
            if any(map(self._is_exempt, parts)) or not needs_conversion(hint, (), adapters):
                return None
            return f"has a type that msgspec cannot decode: {error}"
        return next(filter(None, map(self._problem_of_class, kinds)), None)

    def _problem_of_class(self, kind: type) -> str | None:
        if self._is_exempt(kind) or accepts_json(kind):
            return None
        if self._codecs.adapters.find(kind) not in (None, self.adapter):
            return None
        able = {"type_encoders": self._encodes(kind), "type_decoders": self._decodes(kind)}
        if all(able.values()):
            return None
        missing = " and ".join(setting for setting, has in able.items() if not has)
        return (
            f"has the type {kind.__qualname__}, which cannot be sent to or from a worker: add it "
            f"to the application's {missing}, or declare it as a dependency of the application"
        )

    def _is_exempt(self, kind: type) -> bool:
        """Types with a registered codec, and taskmq's own, such as a task's replacement."""
        if kind.__module__.startswith("taskmq."):
            return True
        return any(kind in each.__mro__ for each in self._codecs.registered_types)


def _unresolved(reason: str) -> str:
    return (
        f"has an annotation that cannot be evaluated ({reason}): import the name at module "
        "level, or add it to signature_namespace"
    )


def _classes(hint: Any) -> Iterator[type]:
    if isinstance(kind := get_origin(hint) or hint, type):
        yield kind
    for argument in get_args(hint):
        yield from _classes(argument)


def _custom_types(node: Any, seen: set[int]) -> Iterator[type]:
    """The classes in a ``msgspec.inspect`` tree that msgspec leaves to hooks."""
    if isinstance(node, msgspec.inspect.CustomType):
        yield get_origin(node.cls) or node.cls
    elif isinstance(node, tuple):
        for each in node:
            yield from _custom_types(each, seen)
    elif isinstance(node, (msgspec.inspect.Type, msgspec.inspect.Field)) and id(node) not in seen:
        seen.add(id(node))
        yield from _custom_types(msgspec.structs.astuple(node), seen)

"""Find values that would silently arrive as another type than their annotation names.

Most annotations need no check: msgspec or a pydantic model restores them exactly. For the others,
the value is encoded, decoded and compared before it is sent.
"""

from __future__ import annotations

import dataclasses
import datetime
import enum
import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from taskmq.codec import CodecRegistry
from taskmq.errors import DecodeError, EncodeError
from taskmq.support.annotations import Unresolved, has_alternatives, hints_of, parts_of

from .argument_conversion import BUILT_IN, PLAIN, Parameters, conversion_of, convert
from .standard_types import is_scalar_type, plain_scalar
from .type_adapters import TypeAdapters

__all__ = ["ArgumentCheck", "ValueCheck", "accepts_json", "argument_check", "result_check"]

JSON_TYPES = (*PLAIN, list, dict)
UNRESOLVED_ADVICE = (
    "Import its names at module level, outside TYPE_CHECKING, or pass a plain JSON value"
)
UNUSABLE_ADVICE = "Annotate it with one type, pass a plain JSON value, or use app.register_codec"


class ValueCheck:
    """Checks the values of one annotation."""

    def __init__(self, written: Any, conversion: Any, adapters: TypeAdapters) -> None:
        self._written, self._conversion, self._adapters = written, conversion, adapters
        self.converts = conversion is not None and not isinstance(conversion, Unresolved)
        parts = list(parts_of(written))
        self._named = {part for part in parts if isinstance(part, type)}
        """The classes that the annotation names."""
        self._named |= {type(part) for part in parts if isinstance(part, enum.Enum)}  # in a Literal

    def problem(self, value: Any, codecs: CodecRegistry, codec: str | None) -> str | None:
        """Describe how ``value`` would change. Raises `EncodeError` if it cannot be encoded."""
        if type(value) in PLAIN and not self.converts:
            return None
        received = codecs.decode(codecs.for_annotated.encode(value, codec))
        if self.converts:
            try:
                received = convert(received, self._conversion, self._adapters)
            except DecodeError as error:
                return f"a worker could not convert it to its annotation ({error})"
        changed = self._changed_type(value, received)
        return changed and f"{changed}, because {self.explanation}"

    @property
    def explanation(self) -> str:
        """Why the annotation does not restore a type, and what to do."""
        if not isinstance(self._conversion, Unresolved):
            text = inspect.formatannotation(self._written)
            return f"the annotation {text} does not restore it. {UNUSABLE_ADVICE}"
        advice = UNRESOLVED_ADVICE if self._conversion is self._written else UNUSABLE_ADVICE
        text, reason = self._conversion
        return f"the annotation {text} cannot be used at run time ({reason}). {advice}"

    def _changed_type(self, sent: Any, received: Any) -> str | None:
        """Describe the first part of a value whose type changes against its annotation."""
        if not self._may_arrive_as(sent, received):
            return f"a {type(sent).__name__} would arrive as a {type(received).__name__}"
        if type(sent) is type(received) and _attributes(sent) != _attributes(received):
            return f"a {type(sent).__name__} would lose its attributes"
        if type(sent) in PLAIN or isinstance(sent, dict) != isinstance(received, dict):
            return None
        changes = map(self._changed_type, _items(sent), _items(received))
        return next(filter(None, changes), None)

    def _may_arrive_as(self, sent: Any, received: Any) -> bool:
        if type(sent) is type(received):
            return True
        if type(received) not in JSON_TYPES:
            becomes_safe_html = hasattr(received, "__html__") and not hasattr(sent, "__html__")
            is_named = type(sent) in self._named and type(sent) not in (*JSON_TYPES, tuple)
            return not (becomes_safe_html or is_named)
        if type(sent) is tuple or isinstance(self._written, Unresolved):
            return isinstance(sent, list) or type(sent) is tuple
        if type(sent) in self._named:
            return False
        if object in self._named and not self._is_subclass_of_named(type(sent)):
            return True  # under Any, a value arrives as decoded
        plain = sent.value if isinstance(sent, enum.Enum) else plain_scalar(sent)
        is_equal = isinstance(sent, type(received)) or not isinstance(sent, enum.Enum)
        return is_equal and isinstance(plain, type(received))

    def _is_subclass_of_named(self, kind: type) -> bool:
        return not self._named.isdisjoint(set(kind.__mro__) - {object, *JSON_TYPES})


def _attributes(value: Any) -> dict[str, Any]:
    """The state that a subclass of ``str``, ``int`` or ``float`` adds to its plain value."""
    return getattr(value, "__dict__", {}) if is_scalar_type(type(value)) else {}


def _items(value: Any) -> Sequence[Any]:
    """The parts of a container or a record, in an order that survives the round trip."""
    if isinstance(value, dict):
        return [part for item in value.items() for part in item]
    if isinstance(value, (set, frozenset)):
        return sorted(value, key=str)
    if isinstance(value, (list, tuple)):
        return value
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.astuple(value)
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name) for field in dataclasses.fields(value)]
    return [getattr(value, field.name) for field in getattr(value, "__attrs_attrs__", ())]


def _check_for(written: Any, conversion: Any, adapters: TypeAdapters) -> ValueCheck | None:
    """A check, unless the annotation restores every value that fits it."""
    if isinstance(conversion, Unresolved) or _is_inexact(written, conversion, adapters):
        return ValueCheck(written, conversion, adapters)
    return None


def _is_inexact(written: Any, conversion: Any, adapters: TypeAdapters) -> bool:
    # pydantic takes the first member of a union that fits; msgspec refuses an ambiguous union.
    guesses = conversion is not None and adapters.decoder(conversion) is not None
    for part in parts_of(written):
        if guesses and has_alternatives(part):
            return True
        if part is datetime.date:  # A datetime passes type checkers, but does not convert.
            return True
        if not isinstance(part, type) or part in JSON_TYPES:
            continue
        if (adapter := adapters.find(part)) is not None:
            if adapter.is_checked:
                return True
        elif _is_unknown_to_msgspec(part) and (conversion is not None or not accepts_json(part)):
            return True
    return False


def _is_unknown_to_msgspec(kind: type) -> bool:
    try:
        described = msgspec.inspect.type_info(kind)
    except (NameError, NotImplementedError, TypeError):
        return True
    return kind is not object and isinstance(described, msgspec.inspect.CustomType)


def accepts_json(kind: type) -> bool:
    """Whether a decoded JSON value can be an instance, as for ``Iterable`` or ``Number``."""
    try:
        return any(issubclass(each, kind) for each in JSON_TYPES)
    except TypeError:  # a protocol that cannot be checked
        return False


class ArgumentCheck:
    """Refuses the arguments of a call that would arrive as another type."""

    def __init__(self, parameters: Parameters, checks: Mapping[str, ValueCheck]) -> None:
        self._parameters, self._checks = parameters, checks

    def __call__(
        self,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        codecs: CodecRegistry,
        codec: str | None,
    ) -> None:
        """Raises `EncodeError`. Afterwards ``codecs.for_annotated`` may encode the arguments."""
        given = [(self._parameters.at(position), value) for position, value in enumerate(args)]
        given += [(self._parameters.named(keyword), value) for keyword, value in kwargs.items()]
        for name, value in given:
            if value is None:
                continue
            if name in self._checks:
                if problem := self._checks[name].problem(value, codecs, codec):
                    raise EncodeError(f"argument {name!r}: {problem}")
            elif type(value) not in PLAIN:
                codecs.encode(value, codec)

    def check_input(self, into: int | str, result_type: Any) -> None:
        """Raise `EncodeError` if a parameter cannot restore the results of this type that a
        workflow passes to it."""
        name = self._parameters.at(into) if isinstance(into, int) else self._parameters.named(into)
        check = self._checks.get(name)
        if check is not None and not check.converts:
            raise EncodeError(
                f"argument {name!r}: a result of type {inspect.formatannotation(result_type)} "
                f"would arrive as plain JSON, because {check.explanation}"
            )


def argument_check(
    function: Callable[..., Any], *, bound: bool = False, adapters: TypeAdapters = BUILT_IN
) -> ArgumentCheck | None:
    """The check for calls of ``function``, or ``None`` if none of its annotations needs one."""
    parameters = Parameters(function, bound, adapters)
    checks = {
        name: check
        for name, written in parameters.written.items()
        if (check := _check_for(written, parameters.hints.get(name), adapters))
    }
    return ArgumentCheck(parameters, checks) if checks else None


def result_check(
    function: Callable[..., Any], adapters: TypeAdapters = BUILT_IN
) -> ValueCheck | None:
    """The check for results of ``function``, or ``None`` if its annotation needs none."""
    written = hints_of(function).get("return")
    return _check_for(written, conversion_of(written, adapters), adapters)

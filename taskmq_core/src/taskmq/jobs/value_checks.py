"""Encode a value so that it arrives as it was sent, or refuse it.

A value of JSON's own types is sent as it is. Without an annotation, standard types get tags,
subclasses of text and numbers become plain values, and others are refused. With one, the value is
encoded, restored as a receiver would, and compared: first as plain JSON, and then with tags, for
time zones and the parts that the annotation leaves open.
"""

from __future__ import annotations

import enum
import inspect
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from itertools import count, filterfalse, zip_longest
from typing import Any, Literal
from uuid import UUID

from msgspec import Raw

from taskmq.base.datetime_classes import REAL_CLASSES
from taskmq.base.introspection.annotations import Unresolved, parts_of
from taskmq.base.introspection.nested_hints import alternatives
from taskmq.codec import JSON, CodecRegistry, Payload, is_built_in
from taskmq.codec.argument_conversion import (
    BUILT_IN,
    PLAIN,
    Parameters,
    conversion_of,
    convert,
    convert_argument,
    needs_conversion,
    return_annotation,
)
from taskmq.codec.plain_arguments import NUMBER_TYPES, refuse_wrong_text, with_plain_parts
from taskmq.codec.standard_types import is_scalar_type
from taskmq.codec.type_adapters import TypeAdapters, Unset
from taskmq.codec.typed_values import SCALAR_TYPES, zone_name
from taskmq.codec.value_changes import Change, first_change, with_article
from taskmq.codec.value_writer import TaggingWriter, Writer
from taskmq.errors import DecodeError, EncodeError

from .envelope import Dependency

__all__ = [
    "UNANNOTATED_ARGUMENTS",
    "UNANNOTATED_RESULT",
    "UNKNOWN_PARAMETERS",
    "ArgumentCheck",
    "ValueCheck",
    "accepts_json",
    "argument_check",
    "check_input",
    "result_check",
]

Role = Literal["argument", "result", "call by name"]
JSON_TYPES = (*PLAIN, list, dict)
UNRESOLVED_ADVICE = (
    "Import its names at module level, outside TYPE_CHECKING, or pass a plain JSON value"
)
UNUSABLE_ADVICE = "Annotate it with one type, pass a plain JSON value, or use app.register_codec"


class ValueCheck:
    """Writes the values of one annotation. ``written`` is ``Any`` if there is none, and
    ``conversion`` is its `conversion_of`."""

    def __init__(
        self,
        role: Role,
        written: Any = Any,
        conversion: Any = None,
        adapters: TypeAdapters = BUILT_IN,
    ) -> None:
        self._role, self._written, self._adapters = role, written, adapters
        self._conversion = conversion
        self.hint = None if isinstance(conversion, Unresolved) else conversion
        """The type that a receiver converts to, if any."""
        kinds = [part for part in parts_of(written) if isinstance(part, type)]
        self._is_plain = conversion is None and all(map(accepts_json, kinds))
        """Whether the annotation, if any, names only JSON's types."""
        found = list(filter(None, map(adapters.find, kinds if self.hint is not None else ())))
        self._unset: Unset = "ignore"
        if any(adapter.note_unset for adapter in found):
            self._unset = "list" if role == "result" else "omit_none"
        self.checks_plain = any(adapter.is_checked for adapter in found)
        """Whether a value of JSON's own types has to be checked too."""

    def encode(
        self, value: Any, codecs: CodecRegistry, codec: str | None, *, is_input: bool = False
    ) -> Payload:
        """Encode a result or a step's value. Raises `EncodeError`. See `write` for ``is_input``."""
        if codec != JSON and not is_built_in(codec):
            return codecs.encode(value, codec)
        if not self.checks_plain and (plain := codecs.encode_plain((value,))):
            return Payload(JSON, plain[0])
        name, (data,) = codecs.dump([self.write(value, codecs, is_input=is_input)])
        return Payload(name, data)

    def write(
        self, value: Any, codecs: CodecRegistry, *, is_input: bool = False, keeps_zones: bool = True
    ) -> Any:
        """The value for `CodecRegistry.dump`. Tags are preferred if it ``is_input`` of another
        task, whose parameter may have no annotation. Without ``keeps_zones``, a time zone is no
        reason for tags."""
        if value is None or type(value) is Raw:
            return value
        if type(value) is self._written and not is_input and _is_always_restored(value):
            return codecs.plain_writer("ignore").tree_of(value)
        if not self.checks_plain and codecs.encode_plain((value,)):
            return value
        if self._is_plain and codecs.follows_celery:
            return codecs.celery_writer().tree_of(value)
        if self._written is Any:
            return self._with_tags(value, codecs)
        writers = [codecs.plain_writer(self._unset), codecs.tagging_writer(self._unset)]
        problems: list[EncodeError] = []
        for writer in reversed(writers) if is_input else writers:
            try:
                return self._verified(value, writer, codecs, keeps_zones=keeps_zones)
            except EncodeError as problem:
                problems.append(problem)
        changes = [each for each in problems if isinstance(each, _Changed)]
        raise EncodeError(str(changes[-1])) if changes else problems[is_input]

    def _with_tags(self, value: Any, codecs: CodecRegistry) -> Any:
        writer = codecs.tagging_writer("ignore")
        tree = writer.tree_of(value)
        lost = writer.simplified if self._role != "argument" else writer.records + writer.simplified
        if not lost:
            return tree
        # The outermost record is the type to name, also if one of its fields is the problem.
        named = writer.records[0] if writer.records and writer.records[0] is value else lost[0]
        plain = codecs.plain_writer("ignore").tree_of(lost[0])
        text = f"{with_article(type(lost[0]))} would arrive as {with_article(type(plain))}"
        if self._role == "call by name":
            raise EncodeError(
                f"{text} unless the task has an annotation, which a call by name cannot check. "
                "Pass the plain value, as msgspec.to_builtins returns it"
            )
        place = "the parameter" if self._role == "argument" else "the function's result"
        hint = _annotation_for(value, named)
        raise EncodeError(f"{text}. Annotate {place} as {hint}, or use a plain JSON value")

    def _verified(
        self, value: Any, writer: Writer, codecs: CodecRegistry, *, keeps_zones: bool
    ) -> Any:
        tree = writer.tree_of(value)
        name, (data,) = codecs.dump([tree])
        try:
            received = codecs.decode(Payload(name, data))
            if self._role == "result":
                received = self.restore(received)
            elif self.hint is None:
                received = with_plain_parts(received, self._written)
            else:
                received = convert_argument(received, self.hint, self._adapters)
        except DecodeError as error:
            raise EncodeError(
                f"a worker could not convert it to its annotation ({error})"
            ) from None
        written = Any if isinstance(self._conversion, Unresolved) else self._written
        loses_zones = keeps_zones and not isinstance(writer, TaggingWriter)
        change = first_change(value, received, written, loses_zones=loses_zones)
        if change is None:
            return tree
        if change.is_open and self._role == "result" and self._is_plain:
            return self._with_tags(value, codecs)  # which lets a record arrive as a dict
        raise _Changed(f"{change.text}, because {self._explanation(change)}")

    def restore(self, decoded: Any) -> Any:
        """A decoded result with its annotated type. Raises `DecodeError`."""
        return decoded if self.hint is None else convert(decoded, self.hint, self._adapters)

    def _explanation(self, change: Change) -> str:
        """Why the annotation does not restore a type, and what to do."""
        if isinstance(self._conversion, Unresolved):
            advice = UNRESOLVED_ADVICE if self._conversion is self._written else UNUSABLE_ADVICE
            text, reason = self._conversion
            return f"the annotation {text} cannot be used at run time ({reason}). {advice}"
        text, name = inspect.formatannotation(self._written), _name_to_annotate(change.sent)
        if change.is_value:
            return (
                f"the receiver builds {text} again from its JSON. Make validators and "
                "__post_init__ accept their own output, and exclude no field that has a value"
            )
        if change.is_open:
            return f"the annotation {text} does not name its type. Annotate that part as {name}"
        if change.is_subclass:
            return f"the annotation {text} names its base class. Add {name} to the annotation"
        return f"the annotation {text} does not restore it. {UNUSABLE_ADVICE}"


class _Changed(EncodeError):
    """A value can be sent, but would arrive changed."""


def _is_always_restored(value: Any) -> bool:
    """Whether a value of exactly its annotated type needs no comparison."""
    if type(value) is REAL_CLASSES["datetime"]:  # JSON's UTC offsets have no seconds
        offset = value.utcoffset()
        return not zone_name(value) and (not offset or offset.seconds % 60 == 0)
    return type(value) in (Decimal, UUID, bytes, REAL_CLASSES["date"])


def _name_to_annotate(value: object) -> str:
    """No annotation restores a subclass of a container, but its base class accepts it."""
    bases = (each for each in (dict, list, set) if isinstance(value, each))
    return next(bases, bytes if isinstance(value, memoryview) else type(value)).__name__


def _annotation_for(value: Any, part: Any) -> str:
    """An annotation to suggest for ``value``, which is or contains ``part``."""
    name = _name_to_annotate(part)
    if value is part:
        return name
    if type(value) in (list, tuple, set, frozenset) and any(each is part for each in value):
        return f"{type(value).__name__}[{name}{', ...' * (type(value) is tuple)}]"
    if type(value) is dict and all(type(each) is type(part) for each in value.values()):
        return f"dict[{type(next(iter(value))).__name__}, {name}]"
    return f"a type that names {name}, such as a TypedDict or a dataclass"


class ArgumentCheck:
    """Writes the arguments of one task's calls. ``other`` is for those without an annotation."""

    def __init__(
        self, parameters: Parameters, checks: Mapping[str, ValueCheck], other: ValueCheck
    ) -> None:
        self._parameters, self._checks, self._other = parameters, checks, other
        self.checks_plain = any(each.checks_plain for each in checks.values())
        """Whether arguments of JSON's own types have to go through `write` too."""
        self.numbers = {
            name
            for name, hint in parameters.written.items()
            if name not in parameters.hints
            and any(each in NUMBER_TYPES for each in alternatives(hint))
        }
        """The parameters that are annotated as a number or a bool."""
        positions = enumerate(parameters.by_position)
        self._number_positions = [position for position, name in positions if name in self.numbers]

    def write(
        self,
        args: Sequence[Any],
        kwargs: Mapping[str, Any],
        codecs: CodecRegistry,
        after: Sequence[Dependency] = (),
    ) -> tuple[list[Any], dict[str, Any]]:
        """The arguments for `CodecRegistry.dump`, without the inputs that ``after`` will insert.
        Raises `EncodeError`."""
        at, named = self._parameters.at, self._parameters.named
        inputs = {each.into for each in after}
        positions = zip(filterfalse(inputs.__contains__, count()), args, strict=False)
        return (
            [self._write(at(n), at(n) or n, value, codecs) for n, value in positions],
            {key: self._write(named(key), key, value, codecs) for key, value in kwargs.items()},
        )

    def _write(self, name: str, label: int | str, value: Any, codecs: CodecRegistry) -> Any:
        try:
            return self._checks.get(name, self._other).write(value, codecs)
        except EncodeError as error:
            raise EncodeError(f"{_argument(label)}: {error}") from error.__cause__

    def has_text_for_number(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
        """Whether `refuse_wrong_text` has anything to check."""
        for position in self._number_positions:
            if position < len(args) and type(args[position]) is str:
                return True
        return bool(kwargs) and str in map(type, map(kwargs.get, self.numbers))

    def any_has_text_for_number(self, calls: Sequence[Sequence[Any]]) -> bool:
        """`has_text_for_number` for the positional arguments of many calls."""
        columns = list(zip_longest(*calls)) if self._number_positions else []
        return any(str in map(type, columns[n]) for n in self._number_positions if n < len(columns))

    def refuse_wrong_text(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        """Raise `EncodeError` for text that a worker cannot convert to a number or a bool."""
        given = dict(zip(self._parameters.by_position, args, strict=False), **kwargs)
        try:
            for name in self.numbers.intersection(given):
                refuse_wrong_text(name, given[name], self._parameters.written[name])
        except DecodeError as error:
            raise EncodeError(str(error)) from None

    def restores(self, into: int | str) -> bool:
        """Whether the parameter's annotation says what type an input has to have."""
        name = self._parameters.at(into) if isinstance(into, int) else self._parameters.named(into)
        if name in self._parameters.hints:
            return name in self._parameters.resolved
        return self._parameters.written.get(name, Any) not in (Any, object, list, list[Any])


def check_input(check: ArgumentCheck | None, into: int | str, result_type: Any) -> None:
    """Raise `EncodeError` if a parameter cannot restore the results of this type that a workflow
    passes to it. Standard types arrive with tags."""
    if (check is not None and check.restores(into)) or all(map(_has_tag, parts_of(result_type))):
        return
    text = inspect.formatannotation(result_type)
    raise EncodeError(
        f"{_argument(into)}: a result of type {text} would arrive as plain JSON. Annotate the "
        "parameter with that type, and import it outside TYPE_CHECKING"
    )


def _argument(place: int | str) -> str:
    return f"argument {place + 1 if isinstance(place, int) else repr(place)}"


def _has_tag(part: Any) -> bool:
    """Whether the values of a part of an annotation arrive without one."""
    if isinstance(part, enum.Enum):  # in a Literal
        part = type(part)
    if not isinstance(part, type) or part in (*SCALAR_TYPES, tuple, set, frozenset):
        return True
    if issubclass(part, PLAIN) or is_scalar_type(part):  # as their plain values
        return True
    is_container = part.__module__.startswith("collections") or hasattr(part, "__required_keys__")
    return is_container or not needs_conversion(part)


def accepts_json(kind: type) -> bool:
    """Whether a decoded JSON value can be an instance, as for ``Iterable`` or ``Number``."""
    if hasattr(kind, "__required_keys__"):  # a TypedDict
        return True
    try:
        return any(issubclass(each, kind) for each in JSON_TYPES)
    except TypeError:  # a protocol that cannot be checked
        return False


def argument_check(
    function: Callable[..., Any], *, bound: bool = False, adapters: TypeAdapters = BUILT_IN
) -> ArgumentCheck:
    """The check for calls of ``function``."""
    parameters = Parameters(function, bound, adapters)
    checks = {
        name: ValueCheck("argument", written, parameters.hints.get(name), adapters)
        for name, written in parameters.written.items()
    }
    return ArgumentCheck(parameters, checks, ValueCheck("argument"))


def result_check(function: Callable[..., Any], adapters: TypeAdapters = BUILT_IN) -> ValueCheck:
    """The check for results of ``function``."""
    written = return_annotation(function)
    if written is Any:  # such as the lambda of a step, which is new each time
        return UNANNOTATED_RESULT
    return ValueCheck("result", written, conversion_of(written, adapters), adapters)


UNANNOTATED_RESULT = ValueCheck("result")
UNANNOTATED_ARGUMENTS = argument_check(lambda *args, **kwargs: None)
"""For a task with ``convert=False``."""
UNKNOWN_PARAMETERS = ArgumentCheck(
    Parameters(lambda: None, False, BUILT_IN), {}, ValueCheck("call by name")
)

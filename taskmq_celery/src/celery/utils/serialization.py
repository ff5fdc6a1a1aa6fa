"""Convert exceptions and values to forms that result backends can store.

An unpicklable exception is stored as its nearest picklable base class, or else as an
`UnpickleableExceptionWrapper` with its name and arguments.
"""

from __future__ import annotations

import datetime
import numbers
import pickle
import sys
from base64 import b64decode as base64decode
from base64 import b64encode as base64encode
from collections.abc import Callable, Iterable, Iterator, Mapping
from decimal import Decimal
from inspect import getmro
from typing import Any, NoReturn
from uuid import UUID

from kombu.utils.encoding import bytes_to_str, safe_repr, str_to_bytes

__all__ = (
    "UnpickleableExceptionWrapper",
    "create_exception_cls",
    "find_pickleable_exception",
    "get_pickleable_etype",
    "get_pickleable_exception",
    "get_pickled_exception",
    "strtobool",
    "subclass_exception",
)

unwanted_base_classes = (Exception, BaseException, object)
"""Base classes that are too general to stand in for an exception."""

STRTOBOOL_DEFAULT_TABLE = {
    **dict.fromkeys(("false", "no", "0", "off"), False),
    **dict.fromkeys(("true", "yes", "1", "on"), True),
}


# -- exceptions ----------------------------------------------------------------------------------


def subclass_exception(name: str, parent: Any, module: str) -> Any:
    """Create an exception class that appears to belong to ``module``."""
    return type(name, (parent,), {"__module__": module})


def create_exception_cls(name: str, module: str, parent: type | None = None) -> Any:
    """Create a stand-in for an exception class that cannot be imported."""
    return subclass_exception(name, parent or Exception, module)


def itermro(cls: type, stop: Iterable[type]) -> Iterator[type]:
    """Yield the classes in the MRO of ``cls``, until one of ``stop``."""
    unwanted = tuple(stop)
    for each in getmro(cls):
        if each in unwanted:
            return
        yield each


def find_pickleable_exception(
    exc: BaseException,
    loads: Callable[[bytes], Any] = pickle.loads,
    dumps: Callable[[Any], bytes] = pickle.dumps,
) -> BaseException | None:
    """``exc`` as an instance of its nearest base class that survives pickling; ``None`` if only the
    general ones do."""
    arguments = getattr(exc, "args", [])
    for each in itermro(type(exc), unwanted_base_classes):
        try:
            stand_in: BaseException = each(*arguments)
            loads(dumps(stand_in))
        except Exception:  # noqa: S112  # its constructor or pickling can raise anything
            continue
        return stand_in
    return None


def get_pickleable_etype(
    cls: type,
    loads: Callable[[bytes], Any] = pickle.loads,
    dumps: Callable[[Any], bytes] = pickle.dumps,
) -> type:
    """The nearest class in the MRO of ``cls`` that can be pickled."""
    for each in getmro(cls):
        if each is object:
            break
        try:
            loads(dumps(each))
            if issubclass(each, BaseException):
                loads(dumps(each()))
        except Exception:  # noqa: S112  # try the next base class
            continue
        return each
    return Exception


class UnpickleableExceptionWrapper(Exception):
    """Stands in for an unpicklable exception, with its module, class name and arguments."""

    exc_module: str
    exc_cls_name: str
    exc_args: Any

    def __init__(
        self, exc_module: str, exc_cls_name: str, exc_args: Any, text: str | None = None
    ) -> None:
        self.exc_module = exc_module
        self.exc_cls_name = exc_cls_name
        self.exc_args = ensure_serializable(exc_args, pickle.dumps)
        self.text = text
        super().__init__(exc_module, exc_cls_name, self.exc_args, text)

    def restore(self) -> Any:
        """Rebuild the exception, using a stand-in class of the same name."""
        return create_exception_cls(self.exc_cls_name, self.exc_module)(*self.exc_args)

    def __str__(self) -> str:
        return str(self.text)

    @classmethod
    def from_exception(cls, exc: Any) -> UnpickleableExceptionWrapper:
        """The wrapper for an exception."""
        kind = type(exc)
        arguments = getattr(exc, "args", [])
        return cls(kind.__module__, kind.__name__, arguments, safe_repr(exc))


def get_pickleable_exception(exc: Any) -> Any:
    """``exc`` if it can be pickled, otherwise the closest picklable substitute."""
    try:
        pickle.loads(pickle.dumps(exc))  # noqa: S301  # just pickled on this line
    except Exception:
        return find_pickleable_exception(exc) or UnpickleableExceptionWrapper.from_exception(exc)
    return exc


def get_pickled_exception(exc: Any) -> Any:
    """Reverse `get_pickleable_exception`."""
    return exc.restore() if isinstance(exc, UnpickleableExceptionWrapper) else exc


def raise_with_context(exc: BaseException) -> NoReturn:
    """Raise ``exc``; the exception that is being handled, if any, is its cause."""
    handled = sys.exc_info()[1]
    if handled is None or handled is exc:
        raise exc
    raise exc from handled


# -- values --------------------------------------------------------------------------------------


def ensure_serializable(items: Iterable[Any], encoder: Callable[[Any], Any]) -> tuple[Any, ...]:
    """``items``, with each one that ``encoder`` rejects replaced by its repr."""

    def encodable(item: Any) -> Any:
        try:
            encoder(item)
        except Exception:
            return safe_repr(item)
        return item

    return tuple(encodable(item) for item in items)


def b64encode(s: str | bytes) -> str:
    """Base64 of text or bytes, as text."""
    text: str = bytes_to_str(base64encode(str_to_bytes(s)))
    return text


def b64decode(s: str | bytes) -> bytes:
    """Decode base64 to bytes."""
    return base64decode(str_to_bytes(s))


def strtobool(term: Any, table: Mapping[str, bool] | None = None) -> Any:
    """Convert a word such as ``yes`` or ``off`` to a bool. Other types are returned unchanged.

    Raises ``TypeError`` for an unknown word.
    """
    if not isinstance(term, str):
        return term
    try:
        return (STRTOBOOL_DEFAULT_TABLE if table is None else table)[term.lower()]
    except KeyError:
        raise TypeError(f"Cannot coerce {term!r} to type bool") from None


def _iso(moment: Any) -> str:
    if not isinstance(moment, datetime.datetime):
        return str(moment.isoformat())
    text = moment.isoformat()
    if moment.microsecond:
        text = text[:23] + text[26:]  # milliseconds
    return text.removesuffix("+00:00") + "Z" if text.endswith("+00:00") else text


def jsonify(
    obj: Any,
    builtin_types: tuple[type, ...] = (numbers.Real, str),
    key: Any = None,
    keyfilter: Callable[[Any], bool] | None = None,
    unknown_type_filter: Callable[[Any], Any] | None = None,
) -> Any:
    """Convert a value to JSON types, recursively. Dates and durations become text.

    ``keyfilter`` selects the keys of mappings. Unknown types go through ``unknown_type_filter``, or
    raise ``ValueError`` without one.
    """

    def inner(value: Any, key: Any = None) -> Any:
        return jsonify(value, builtin_types, key, keyfilter, unknown_type_filter)

    if obj is None or isinstance(obj, builtin_types):
        return obj
    if hasattr(obj, "__json__"):
        return obj.__json__()
    if hasattr(obj, "as_dict") and not isinstance(obj, dict):
        return inner(obj.as_dict(recurse=True))
    if isinstance(obj, (tuple, list)):
        return [inner(each) for each in obj]
    if isinstance(obj, dict):
        return {
            name: inner(value, name)
            for name, value in obj.items()
            if keyfilter is None or keyfilter(name)
        }
    if isinstance(obj, (datetime.datetime, datetime.date, datetime.time)):
        return _iso(obj)
    if isinstance(obj, (datetime.timedelta, Decimal, UUID)):
        return str(obj)
    if unknown_type_filter is not None:
        return unknown_type_filter(obj)
    raise ValueError(f"Unsupported type: {type(obj)!r} {obj!r} (parent: {key})")

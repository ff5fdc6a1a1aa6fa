"""Validate settings and options. Each check raises a one-line `ConfigError`."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping

from taskmq.errors import ConfigError

__all__ = [
    "PRIORITY_MAX",
    "PRIORITY_MIN",
    "Check",
    "boolean",
    "count",
    "identifier",
    "limits_in_order",
    "name_of",
    "nearest",
    "not_negative",
    "number",
    "one_of",
    "optional",
    "parse_address",
    "positive",
    "priority",
    "text",
    "text_map",
]

Check = Callable[[str, object], None]
"""Takes the name of what is checked, for the message, and its value."""

PRIORITY_MIN, PRIORITY_MAX = -9, 9
INT_MAX = 2**63 - 1


def nearest(name: str, known: Iterable[str]) -> str:
    """`` did you mean 'x'?`` for the closest of ``known``, or an empty string."""
    import difflib  # imported lazily: only errors need it

    known = [each for each in known if len(name) < 3 * len(each)]  # the others miss the cutoff
    if not known:  # difflib would still index each character of the name
        return ""
    match = difflib.get_close_matches(name, known, n=1, cutoff=0.6)
    return f"; did you mean {match[0]!r}?" if match else ""


def optional(check: Check) -> Check:
    """Wrap ``check`` so that it accepts ``None``."""

    def checked(name: str, value: object) -> None:
        if value is not None:
            check(name, value)

    return checked


def number(name: str, value: object) -> float:
    """Check for a finite number, and return it."""
    if isinstance(value, bool) or not isinstance(value, (int, float)):
        raise ConfigError(f"{name} must be a number, got {value!r}")
    if isinstance(value, int) and abs(value) > INT_MAX:
        raise ConfigError(f"{name} is too large to be stored, got {value!r}")
    if not math.isfinite(value):
        raise ConfigError(f"{name} must be finite, got {value!r}")
    return value


def positive(name: str, value: object) -> None:
    """A duration greater than zero."""
    if number(name, value) <= 0:
        raise ConfigError(f"{name} must be > 0 seconds, got {value!r}")


def limits_in_order(timeout: float | None, hard_timeout: float | None) -> None:
    """The soft time limit must not exceed the hard one."""
    if timeout is not None and hard_timeout is not None and timeout > hard_timeout:
        raise ConfigError(
            f"timeout ({timeout:g} s) must not exceed hard_timeout ({hard_timeout:g} s): the "
            "task is asked to stop before it is killed"
        )


def not_negative(name: str, value: object) -> None:
    """A duration of zero or more."""
    if number(name, value) < 0:
        raise ConfigError(f"{name} must be >= 0 seconds, got {value!r}")


def count(name: str, value: object) -> None:
    """A whole number from 1."""
    if isinstance(value, bool) or not isinstance(value, int) or value < 1:
        raise ConfigError(f"{name} must be a whole number >= 1, got {value!r}")
    number(name, value)


def priority(name: str, value: object) -> None:
    """A whole number from -9 to 9."""
    if isinstance(value, bool) or not isinstance(value, int):
        raise ConfigError(f"{name} must be a whole number, got {value!r}")
    if not PRIORITY_MIN <= value <= PRIORITY_MAX:
        raise ConfigError(f"{name} must be between {PRIORITY_MIN} and {PRIORITY_MAX}, got {value}")


def boolean(name: str, value: object) -> None:
    if not isinstance(value, bool):
        raise ConfigError(f"{name} must be True or False, got {value!r}")


def name_of(name: str, value: object) -> None:
    """A non-empty string without surrounding whitespace."""
    if not isinstance(value, str) or not value or value != value.strip():
        raise ConfigError(f"{name} must be a name without surrounding whitespace, got {value!r}")
    identifier(name, value)


def identifier(name: str, value: object) -> None:
    """Text that every store can look a job or a queue up by."""
    text(name, value)
    if "\0" in str(value):
        raise ConfigError(f"{name} cannot contain a NUL character, got {value!r}")


def text(name: str, value: object) -> None:
    """A non-empty string."""
    if not isinstance(value, str) or not value:
        raise ConfigError(f"{name} must be a non-empty str, got {value!r}")


def text_map(name: str, value: object) -> None:
    """A mapping from text to text."""
    if not isinstance(value, Mapping) or not all(
        isinstance(part, str) for item in value.items() for part in item
    ):
        raise ConfigError(f"{name} must be a dict of str to str, got {value!r}")


def one_of(*choices: str) -> Check:
    def check(name: str, value: object) -> None:
        if value not in choices:
            hint = nearest(str(value), choices)
            raise ConfigError(f"{name} must be one of {', '.join(choices)}, got {value!r}{hint}")

    return check


def parse_address(name: str, value: object) -> tuple[str, int]:
    """The host and port of ``[HOST:]PORT``; the default host is loopback. Raises `ConfigError`."""
    host, _, port = str(value).rpartition(":")
    if not port.isdecimal() or int(port) > 65535 or "/" in host:
        raise ConfigError(
            f"{name} must be [HOST:]PORT, such as 9464 or 0.0.0.0:9464, got {value!r}"
        )
    return host.strip("[]") or "127.0.0.1", int(port)

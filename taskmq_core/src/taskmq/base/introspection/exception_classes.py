"""Find the exception class for a stored name. Nothing is imported, and no user code runs."""

from __future__ import annotations

import sys

__all__ = ["imported_class", "stand_in_class"]


def imported_class(path: str) -> type[BaseException] | None:
    """The exception class with this dotted path, if its module is imported. It may be nested."""
    parts = path.split(".")
    for length in range(len(parts) - 1, 0, -1):
        found: object = sys.modules.get(".".join(parts[:length]))
        for part in parts[length:]:
            found = getattr(found, "__dict__", {}).get(part)  # no descriptors or __getattr__
            if not isinstance(found, type):
                break
        if isinstance(found, type) and issubclass(found, BaseException):
            return found
    return None


def stand_in_class(path: str) -> type[Exception]:
    """A new exception class with this dotted path."""
    module, _, name = path.rpartition(".")
    return type(name or path, (Exception,), {"__module__": module or "builtins"})

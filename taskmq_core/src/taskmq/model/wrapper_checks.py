"""Keep the optional methods of a store from bypassing a wrapper around it.

Some optional methods move the same data as a required one. If a wrapper changes the required
method and only passes the optional one on, that data would skip the change.
"""

from __future__ import annotations

from inspect import getattr_static

from taskmq.errors import ConfigError
from taskmq.support.warn_once import warn_once

__all__ = ["defines", "refuse_bypass", "warn_of_bypass", "would_bypass"]

SAME_DATA = {
    "scan": ("find",),
    "prefetched": ("exchange",),
    "enqueue_within": ("enqueue",),
    "reroute": ("enqueue",),
    "reschedule": ("enqueue",),
    "create_within": ("write",),
    "checkpoint": ("write", "documents"),
    "checkpoint_within": ("write", "documents"),
    "wake": ("write", "documents"),
}
"""A wrapper that defines all the methods on the right has to define the one on the left too."""


def defines(transport: object, method: str, base: type = object) -> bool:
    """Whether the transport has the method, other than from ``base`` or through ``__getattr__``.

    ``isinstance`` with a protocol cannot tell: it calls ``__getattr__`` before Python 3.12.
    """
    return getattr_static(transport, method, None) is not getattr_static(base, method, None)


def would_bypass(transport: object, method: str, base: type = object) -> bool:
    """Whether ``base`` or ``__getattr__`` would pass the method on behind the wrapper's changes."""
    if defines(transport, method, base) or not hasattr(transport, method):
        return False
    return all(defines(transport, each, base) for each in SAME_DATA[method])


def refuse_bypass(transport: object, method: str, base: type) -> None:
    """Raise `ConfigError` if `would_bypass`."""
    if would_bypass(transport, method, base):
        raise ConfigError(_advice(transport, method))


def warn_of_bypass(transport: object, method: str) -> None:
    """For a wrapper with ``__getattr__``. It may only observe the data, and then works as it is."""
    if would_bypass(transport, method):
        warn_once("bypass", f"{type(transport).__name__}.{method}", _advice(transport, method))


def _advice(transport: object, method: str) -> str:
    changed = " and ".join(f"{each}()" for each in SAME_DATA[method])
    return (
        f"the store wrapper {type(transport).__name__} defines {changed}, which {method}() "
        f"would bypass. Define {method}() there too, with the same change to the data"
    )

"""Find out whether gevent or eventlet has replaced threads by greenlets."""

import sys

__all__ = ["LIBRARIES", "is_patched"]

LIBRARIES = ("eventlet", "gevent")


def is_patched(library: str) -> bool:
    """Whether ``library`` has patched this process's threads."""
    if library == "gevent":
        monkey = sys.modules.get("gevent.monkey")
        return monkey is not None and bool(monkey.is_module_patched("threading"))
    patcher = sys.modules.get("eventlet.patcher")
    return patcher is not None and bool(patcher.is_monkey_patched("thread"))

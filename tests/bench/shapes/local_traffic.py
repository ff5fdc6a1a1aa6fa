"""Count the calls to a store without a server, and the bytes that they pass."""

from __future__ import annotations

import threading
from contextlib import closing
from functools import wraps

from taskmq.plugins import open_transport

OPERATIONS = (
    *("enqueue", "exchange", "get", "find", "revoke", "replay", "revive", "unmet"),
    *("forget", "bury", "documents", "write", "checkpoint", "acquire", "surrender", "scan"),
)


class LocalTraffic:
    """Patches the class of the store at ``url`` for the rest of this process's life."""

    def __init__(self, url: str) -> None:
        self.requests = self.bytes = 0
        self._inside = threading.local()
        with closing(open_transport(url)) as store:
            kind = type(store)
        for name in OPERATIONS:
            if hasattr(kind, name):
                setattr(kind, name, self._counted(getattr(kind, name)))

    def _counted(self, method):
        @wraps(method)
        def operation(store, *args, **kwargs):
            if vars(self._inside):
                return method(store, *args, **kwargs)
            self._inside.call = True
            try:
                answer = method(store, *args, **kwargs)
            finally:
                del self._inside.call
            self.requests += 1
            self.bytes += _size(args) + _size(answer)
            return answer

        return operation


def _size(value: object) -> int:
    """Of the text and bytes in a value. A settlement only names its delivery."""
    if isinstance(value, (bytes, str)):
        return len(value)
    if isinstance(value, (list, tuple)):
        return sum(map(_size, value))
    if isinstance(value, dict):
        return _size(list(value.items()))
    fields = getattr(value, "__struct_fields__", ())
    return sum(_size(getattr(value, name)) for name in fields if name != "delivery")

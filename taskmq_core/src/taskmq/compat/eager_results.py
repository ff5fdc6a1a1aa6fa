"""Keep the return values of eager jobs as they are, since Celery does not serialize them."""

from __future__ import annotations

import itertools
from typing import Any

__all__ = ["ObjectCodec"]


class ObjectCodec:
    """Encodes a value as its key in a table of this process."""

    name = "object"
    is_json = True

    def __init__(self) -> None:
        self._values: dict[int, Any] = {}
        self._keys = itertools.count()

    def encode(self, value: Any) -> bytes:
        key = next(self._keys)
        self._values[key] = value
        return str(key).encode()

    def decode(self, data: bytes) -> Any:
        return self._values[int(data)]

"""The real classes of the ``datetime`` module, for tables that are built at import.

freezegun and similar tools replace the classes in every module's attributes. A table in a module
that is first imported during such a test would keep the replacements.
"""

from __future__ import annotations

from typing import Any

import msgspec

__all__ = ["REAL_CLASSES"]

_EPOCH = msgspec.msgpack.decode(b"\xd6\xff\0\0\0\0")  # a MessagePack timestamp, decoded in C

REAL_CLASSES: dict[str, type[Any]] = {
    type(each).__name__: type(each)
    for each in (_EPOCH, _EPOCH.date(), _EPOCH.time(), _EPOCH - _EPOCH)
}
"""``datetime``, ``date``, ``time`` and ``timedelta``, by name."""

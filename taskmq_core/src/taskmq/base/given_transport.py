"""An open transport in place of a URL: ``Config(transport=MemoryTransport(clock))``."""

from __future__ import annotations

from typing import Any

__all__ = ["GivenTransport", "is_transport"]


class GivenTransport(str):
    """Carries the transport, and reads as ``ClassName://``, so ``Config.transport`` stays text."""

    instance: Any

    @classmethod
    def of(cls, transport: object) -> GivenTransport:
        made = cls(f"{type(transport).__name__}://")
        made.instance = transport
        return made

    def __eq__(self, other: object) -> bool:
        return isinstance(other, GivenTransport) and other.instance is self.instance

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = str.__hash__


def is_transport(value: object) -> bool:
    return not isinstance(value, type) and hasattr(value, "enqueue") and hasattr(value, "exchange")

"""Read how much memory the server uses. It needs ``INFO``, but not ``CONFIG``."""

from __future__ import annotations

import re
from typing import NamedTuple

__all__ = ["MemoryInfo", "parse_memory_info"]

MIN_CACHE_KEYS = 100
"""Fewer keys with an expiry are taken to be locks and receipts, which free nothing."""


class MemoryInfo(NamedTuple):
    used: int
    """The bytes that count towards the limit."""
    limit: int | None
    evicts_cache: bool
    """Whether the server makes room by itself, by evicting other programs' expiring keys."""


def parse_memory_info(info: bytes) -> MemoryInfo | None:
    """``None`` if the reply to ``INFO`` has no memory figures."""
    fields = dict(re.findall(rb"^(\w+):(\S+)", info, re.MULTILINE))
    if b"used_memory" not in fields:
        return None
    expiring = sum(map(int, re.findall(rb",expires=(\d+)", info)))
    is_volatile = fields.get(b"maxmemory_policy", b"").startswith(b"volatile-")
    return MemoryInfo(
        used=int(fields[b"used_memory"]) - int(fields.get(b"mem_not_counted_for_evict", 0)),
        limit=int(fields.get(b"maxmemory", 0)) or None,
        evicts_cache=is_volatile and expiring >= MIN_CACHE_KEYS,
    )

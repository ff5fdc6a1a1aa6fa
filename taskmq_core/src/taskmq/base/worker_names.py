"""A worker's name is unique. Replicas can share a node name, such as ``gpu@web-1``."""

from __future__ import annotations

import os
import re
import secrets

__all__ = ["node_of", "unique_name"]

UNIQUE = re.compile(r"(.*@.*)-\d+-[0-9a-f]{4}")


def unique_name(prefix: str) -> str:
    """A name for this process's worker, from its host name or node name."""
    return f"{prefix}-{os.getpid()}-{secrets.token_hex(2)}"


def node_of(worker: str) -> str:
    """The node name in a `unique_name`. Any other name is returned unchanged."""
    found = UNIQUE.fullmatch(worker)
    return found[1] if found else worker

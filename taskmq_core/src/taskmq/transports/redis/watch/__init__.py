"""The Redis store for servers that forbid scripting, built on ``WATCH`` and ``MULTI``.

An operation loads the jobs that it needs, applies the memory store's rules to them, and writes the
changes in one transaction. docs/adr/0020-redis-without-lua.md gives the reasons.
"""

from .transport import CAPABILITIES, WatchTransport

__all__ = ["CAPABILITIES", "WatchTransport"]

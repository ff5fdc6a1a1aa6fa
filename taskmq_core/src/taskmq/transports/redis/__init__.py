"""The Redis transport: many machines, one server (or Sentinel, or Cluster).

``docs/reference/redis.md`` says what it promises and how it is set up.
"""

from .options import Options, parse
from .server import allows_scripting
from .transport import RedisTransport, from_url, open_store

__all__ = ["Options", "RedisTransport", "allows_scripting", "from_url", "open_store", "parse"]

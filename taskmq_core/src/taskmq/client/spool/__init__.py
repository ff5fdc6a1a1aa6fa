"""Keep jobs on this host while the store is unavailable (``Config.spool``)."""

from .file import Batch, Refused, SpoolFile
from .forwarder import Backlog, BatchRefused, Forwarded, Forwarder
from .spool import Spool

__all__ = [
    "Backlog",
    "Batch",
    "BatchRefused",
    "Forwarded",
    "Forwarder",
    "Refused",
    "Spool",
    "SpoolFile",
]

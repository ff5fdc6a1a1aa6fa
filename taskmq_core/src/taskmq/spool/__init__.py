"""Keep jobs on this host while the store is unavailable (``Config.spool``)."""

from .file import Batch, Refused, SpoolFile
from .spool import Forwarded, Spool

__all__ = ["Batch", "Forwarded", "Refused", "Spool", "SpoolFile"]

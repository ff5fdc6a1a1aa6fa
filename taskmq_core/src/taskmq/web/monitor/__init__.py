"""Follow a broker's events, and keep the workers, recent jobs and history in memory."""

from .monitor import Coverage, Monitor
from .store import ObservedStore

__all__ = ["Coverage", "Monitor", "ObservedStore"]

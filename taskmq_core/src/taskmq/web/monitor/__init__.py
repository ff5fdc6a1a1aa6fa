"""Follow a broker's events, and keep the workers, recent jobs and history in memory."""

from .monitor import Coverage, Monitor
from .registry import Registry
from .store import CompletedStore, ObservedStore

__all__ = ["CompletedStore", "Coverage", "Monitor", "ObservedStore", "Registry"]

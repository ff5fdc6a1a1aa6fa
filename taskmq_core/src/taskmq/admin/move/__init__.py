"""Move the contents of one store to another. ADR 44 has the design."""

from .errors import MoveError
from .mover import DIRECTIONS, Mover, Outcome

__all__ = ["DIRECTIONS", "MoveError", "Mover", "Outcome"]

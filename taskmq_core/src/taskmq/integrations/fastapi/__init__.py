"""FastAPI: ``Depends`` in tasks, and the lifespan in workers. Needs the ``fastapi`` extra."""

from .dependencies import lifespan_state
from .integration import setup_taskmq

__all__ = ["lifespan_state", "setup_taskmq"]

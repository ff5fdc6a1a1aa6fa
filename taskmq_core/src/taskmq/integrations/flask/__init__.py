"""Flask support: the `TaskMQ` extension."""

from .extension import TaskMQ

__all__ = ["TaskMQ"]

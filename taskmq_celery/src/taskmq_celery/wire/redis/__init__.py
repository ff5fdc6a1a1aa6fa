"""Celery's queues on Redis: kombu's lists in front of the engine's Redis store."""

from __future__ import annotations

from .diagnosis import findings
from .handover import delete_revoked_messages, job_stores, return_delayed_tasks
from .transport import has_declared_queues, open_if_declared, open_lists, open_transport

__all__ = [
    "delete_revoked_messages",
    "findings",
    "has_declared_queues",
    "job_stores",
    "open_if_declared",
    "open_lists",
    "open_transport",
    "return_delayed_tasks",
]

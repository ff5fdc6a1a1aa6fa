"""The module in which applications set the prefork child's startup timeout. Celery's asynchronous
pool is not implemented."""

from __future__ import annotations

__all__ = ("PROC_ALIVE_TIMEOUT",)

PROC_ALIVE_TIMEOUT = 4.0
"""Kept because applications assign it. It is not read: use ``worker_proc_alive_timeout``."""

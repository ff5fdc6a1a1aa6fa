"""Keep the released import paths of the modules that are now in ``celery._bridge``."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

__all__ = ["MOVED", "install"]


def _moved(old: str, new: str, names: str) -> dict[str, str]:
    return {f"{old}.{name}": f"celery._bridge{new}.{name}" for name in names.split()}


MOVED = {
    **_moved("celery.app", ".app", "chord_unlock configuration configured connections declared"),
    **_moved("celery.app", ".app", "kombu_without_lua lookup native_schedules redact report"),
    **_moved("celery.app", ".app", "validation"),
    **_moved("celery.app", ".execution", "batched_results callbacks context coroutines duplicates"),
    **_moved("celery.app", ".execution", "eager log_policies outages outcomes replacing retrying"),
    **_moved("celery.app", ".publishing", "destinations hooks message_publishing"),
    **_moved("celery.app", ".publishing", "patched_producer redis_publishing reply_queues"),
    **_moved("celery.app", ".publishing", "republishing sending sent_events stepwise"),
    "celery.app.drafts": "celery._bridge.publishing.templates",
    "celery.app.publishing": "celery._bridge.publishing.publish",
    **_moved("taskmq_celery", "", "control engine native results tracing worker"),
    **_moved("taskmq_celery.execution", ".execution", "custom_strategies dropped_tasks"),
    **_moved("taskmq_celery.execution", ".execution", "run_job successors"),
    **_moved("taskmq_celery.graph", ".publishing", "id_reuse submission"),
    **_moved("taskmq_celery.wire", ".control", "by_url store_channel"),
    **_moved("taskmq_celery.wire", ".publishing", "stored_messages"),
}
"""The new name of each module or package."""


def _new_name(name: str) -> str | None:
    package, _, module = name.rpartition(".")
    return MOVED.get(name) or (f"{MOVED[package]}.{module}" if package in MOVED else None)


class _Finder:
    """Comes first in ``sys.meta_path``, because an upgrade can leave the old files on disk."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        loader: Any = self
        new = _new_name(name)
        return None if new is None else ModuleSpec(name, loader)

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        # The same object, so that patches take effect.
        sys.modules[module.__name__] = import_module(str(_new_name(module.__name__)))


def install() -> None:
    """Make the old paths importable."""
    sys.meta_path.insert(0, _Finder())

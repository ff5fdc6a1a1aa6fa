"""An import finder that keeps the old paths of moved modules working.

Both ``taskmq`` and ``taskmq_celery`` install it. It is outside ``taskmq``, because creating a
Celery app must not import the engine.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

__all__ = ["install"]


class _Finder:
    def __init__(self, moved: Mapping[str, str], renamed: Mapping[str, Mapping[str, str]]) -> None:
        self._moved = moved
        self._renamed = renamed

    def _new_name(self, name: str) -> str | None:
        package, _, module = name.rpartition(".")
        if name not in self._moved and package in self._moved:
            return f"{self._moved[package]}.{module}"
        return self._moved.get(name)

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        loader: Any = self  # importlib.abc.Loader would import importlib.resources
        return None if self._new_name(name) is None else ModuleSpec(name, loader)

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        target = import_module(str(self._new_name(module.__name__)))
        renamed = self._renamed.get(module.__name__)
        if renamed is None:
            sys.modules[module.__name__] = target  # The same object, so patches take effect.
            return
        names = vars(module)
        names.update({key: value for key, value in vars(target).items() if key[:2] != "__"})
        for old, new in renamed.items():
            home, _, name = new.rpartition(":")
            names[old] = getattr(import_module(home) if home else target, name)
        names["__all__"] = sorted({*target.__all__, *renamed})


def install(moved: Mapping[str, str], renamed: Mapping[str, Mapping[str, str]] = {}) -> None:
    """Make each old module or package name in ``moved`` import the new one.

    ``renamed`` lists, by old module name, the exports that the new module lacks under their old
    name. Each maps to ``"new_name"`` or ``"other.module:new_name"``.
    """
    # First in the list, because an upgrade can leave the old files on disk.
    sys.meta_path.insert(0, _Finder(moved, renamed))

"""Keep the released import paths of top-level modules that have moved into packages."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import ModuleType

__all__ = ["MOVED", "install"]

BY_PACKAGE = {
    "text": "editing kinds quotes textcoding",
    "index": "facts",
    "parsing": "document names pruning pythonfile scopes syntax tomlfile yamlfile",
    "edits": "arguments importorder imports markers",
    "analysis": "brokers configstyle movednames noeffect settingfacts settingnames settingsites",
    "requirements": "declared dependencies pins requirementlists",
    "shell": "commandfiles commands shellwords",
    "scan": "discovery gather related scanning",
    "output": "diffing writing",
}
MOVED = {
    f"taskmq_migrate.{name}": f"taskmq_migrate.{package}.{name}"
    for package, names in BY_PACKAGE.items()
    for name in names.split()
}


class _Finder(Loader):
    """Comes first in ``sys.meta_path``, because an upgrade can leave the old files on disk."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in MOVED else None

    def exec_module(self, module: ModuleType) -> None:
        # The same object under both names, so patches take effect.
        sys.modules[module.__name__] = import_module(MOVED[module.__name__])


def install() -> None:
    """Make the old paths importable."""
    sys.meta_path.insert(0, _Finder())

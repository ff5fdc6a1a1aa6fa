"""Hatch hooks for the self-contained distributions `celery` and `taskmq-celery`.

Each wheel holds the engine and the Celery API, so no installer looks up our names on an index.
The pyproject.toml beside this file is the only list of their dependencies. See docs/adr/0015.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.core import ProjectMetadata
from hatchling.metadata.plugin.interface import MetadataHookInterface
from hatchling.plugin.manager import PluginManager

SHIM = Path(__file__).resolve().parent
TOP = SHIM.parent
PACKAGES = (
    TOP / "taskmq_core" / "src" / "taskmq",
    SHIM / "src" / "taskmq_celery",
    SHIM / "src" / "celery",
)
# Satisfies nearly every requirement that other packages place on Celery.
CELERY_VERSION = "5.6.3"


class CeleryMetadata(MetadataHookInterface):
    """Give the distribution `celery` its version and the dependencies of `taskmq-celery`."""

    def update(self, metadata: dict[str, Any]) -> None:
        shim = ProjectMetadata(str(SHIM), PluginManager())
        for field in ("dependencies", "entry-points", "optional-dependencies", "scripts"):
            metadata[field] = shim.config["project"][field]
        version = os.environ.get("TASKMQ_CELERY_VERSION") or f"{CELERY_VERSION}+taskmq"
        # pip skips a wheel whose version is already installed, so it includes our release.
        metadata["version"] = (
            f"{version}.{shim.version}" if version.endswith("+taskmq") else version
        )


class BundlePackages(BuildHookInterface):  # type: ignore[type-arg]  # varies between releases
    """Add the packages that live outside the folder being built to its wheel or sdist."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":  # copies would shadow the checkout
            return
        root, is_sdist = Path(self.root).resolve(), self.target_name == "sdist"
        if is_sdist and root != SHIM:  # provider/ has the same sdist as the top folder
            names = ("LICENSE", "README.md", "pyproject.toml", "taskmq_celery", "taskmq_core")
            build_data["force_include"] = {str(TOP / name): name for name in names}
            return
        for package in PACKAGES:
            if (root / "src" / package.name).exists():  # in an sdist, all of them do
                continue
            if not package.exists():
                raise FileNotFoundError(f"{package} is missing: build from a complete checkout")
            folder = "src/" if is_sdist else ""
            build_data["force_include"][str(package)] = folder + package.name

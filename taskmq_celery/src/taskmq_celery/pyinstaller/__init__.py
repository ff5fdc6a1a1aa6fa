"""PyInstaller's hook for our ``celery`` package. PyInstaller finds it through an entry point."""

from __future__ import annotations

from pathlib import Path

from taskmq.frontend import pyinstaller

__all__ = ["hook_dirs"]


def hook_dirs() -> list[str]:
    """With the engine's folder, because this distribution contains the engine."""
    return [str(Path(__file__).with_name("hooks")), *pyinstaller.hook_dirs()]

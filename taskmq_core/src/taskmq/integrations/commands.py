"""Run the ``taskmq`` command from a framework's own command line."""

from __future__ import annotations

import importlib
import os
from collections.abc import Sequence

__all__ = ["run_command"]


def run_command(app_path: str, words: Sequence[str]) -> int:
    """Run ``taskmq`` with ``app_path`` as its default app, and return the exit code."""
    previous = os.environ.get("TASKMQ_APP")
    os.environ["TASKMQ_APP"] = app_path
    try:
        # Imported by name: the command line is a layer above the integrations.
        return int(importlib.import_module("taskmq.cli.main").main(list(words)))
    finally:
        if previous is None:
            del os.environ["TASKMQ_APP"]
        else:
            os.environ["TASKMQ_APP"] = previous

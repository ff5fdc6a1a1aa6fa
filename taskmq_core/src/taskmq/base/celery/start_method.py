"""The start method that Celery's prefork pool would use: that of billiard, its process library."""

from __future__ import annotations

import sys
from typing import Literal

__all__ = ["start_method_of_billiard"]


def start_method_of_billiard() -> Literal["fork", "spawn"]:
    """The method that the program has set in billiard, or else billiard's default.

    billiard's ``forkserver`` counts as ``spawn``, because each of its children imports the app.
    Without billiard, this is the default of its current release.
    """
    is_forked_by_default = sys.platform not in ("darwin", "win32")
    if is_forked_by_default and "billiard" not in sys.modules:  # so the program has set nothing
        return "fork"
    try:
        import billiard
    except ImportError:
        return "fork" if is_forked_by_default else "spawn"
    return "fork" if billiard.get_start_method() == "fork" else "spawn"

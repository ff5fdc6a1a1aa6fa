"""Create a file without a name, for processes that share its descriptor."""

from __future__ import annotations

import os

__all__ = ["anonymous_file"]


def anonymous_file(label: str) -> int:
    """The descriptor of a new, empty file. Raises ``OSError``."""
    if hasattr(os, "memfd_create"):  # works on a read-only file system too
        return os.memfd_create(label)
    import tempfile

    with tempfile.TemporaryFile(prefix=label) as file:
        return os.dup(file.fileno())

"""Read the files that ship inside our packages: from a folder, a zip or a frozen program."""

from __future__ import annotations

import errno
import pkgutil

__all__ = ["read_bytes", "read_text"]


def read_bytes(package: str, name: str) -> bytes:
    """The file with this relative path. Raises ``FileNotFoundError``."""
    problem = (
        f"{name} is missing from the package {package}: reinstall it, or include its data files "
        "in the program's bundle"
    )
    try:
        # importlib.resources would import zipfile and tempfile, which cost half a MiB.
        data = pkgutil.get_data(package, name)
    except OSError as error:
        if error.errno not in (0, errno.ENOENT):  # a zip reports 0
            raise
        data = None
    if data is None:
        raise FileNotFoundError(problem)
    return data


def read_text(package: str, name: str) -> str:
    """`read_bytes`, as UTF-8."""
    return read_bytes(package, name).decode()

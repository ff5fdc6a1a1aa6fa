"""Unpack tar archives safely. Debian 12's Python has no extraction filters."""

from __future__ import annotations

import shutil
import tarfile
from pathlib import Path


def extract(archive: tarfile.TarFile, member: tarfile.TarInfo, folder: Path) -> None:
    """Write a file or a folder, and skip links and devices. Raises `tarfile.ExtractError`."""
    target = (folder / member.name).resolve()
    if not target.is_relative_to(folder.resolve()):
        raise tarfile.ExtractError(f"{member.name} would be written outside {folder}")
    if member.isdir():
        target.mkdir(parents=True, exist_ok=True)
    elif member.isfile() and (source := archive.extractfile(member)):
        target.parent.mkdir(parents=True, exist_ok=True)
        with target.open("wb") as file:
            shutil.copyfileobj(source, file)
        target.chmod(member.mode & 0o755 | 0o600)

"""The value of ``--source``: a folder with taskmq's wheel, or its git repository."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit, urlunsplit

from taskmq_migrate.problems import Refused
from taskmq_migrate.requirements.dependencies import SHIM, SHIM_VERSIONS

__all__ = ["WHEEL", "GitSource", "Source", "WheelSource", "parse_source"]

WHEEL = f"{SHIM}-{SHIM_VERSIONS.removeprefix('==')}-py3-none-any.whl"
SCP_STYLE = re.compile(r"([\w.-]+@[\w.-]+):(?!//)/?(.+)")


@dataclass(frozen=True)
class GitSource:
    """A repository URL without ``git+``, and a branch, tag or commit (may be empty)."""

    url: str
    revision: str

    @property
    def requirement_url(self) -> str:
        """The URL as pip and uv take it."""
        return f"git+{self.url}@{self.revision}" if self.revision else f"git+{self.url}"


@dataclass(frozen=True)
class WheelSource:
    """The wheel of taskmq's ``celery``, and the project root. Both paths are absolute."""

    wheel: Path
    root: Path

    def folder_from(self, file: str) -> str:
        """The wheel folder as a project file refers to it: relative if it is in the project."""
        folder = self.wheel.parent
        if not folder.is_relative_to(self.root):
            return folder.as_posix()
        return Path(os.path.relpath(folder, (self.root / file).parent)).as_posix()


Source = GitSource | WheelSource


def parse_source(text: str, root: Path) -> Source:
    """Raises `Refused` unless ``text`` is a git URL, the wheel, or a folder that has the wheel."""
    scp = SCP_STYLE.fullmatch(text)
    if scp is not None or "://" in text:
        return _git(f"ssh://{scp[1]}/{scp[2]}" if scp else text.removeprefix("git+"))
    path = (root / Path(text).expanduser()).resolve()
    wheel = path if path.name == WHEEL else path / WHEEL
    if not wheel.is_file():
        raise Refused(
            f"--source {text}: {wheel} does not exist. Run `make dist` in a clone of taskmq and "
            "pass its dist folder, or pass a git URL"
        )
    return WheelSource(wheel, root.resolve())


def _git(url: str) -> GitSource:
    if not re.fullmatch(r"(https?|ssh|git|file)://[\w.~:/@%+-]+", url) or url.endswith(".whl"):
        raise Refused("--source must be a folder or a git URL such as https://HOST/taskmq.git@TAG")
    parts = urlsplit(url)
    if parts.password:
        raise Refused(
            "--source contains a password, which would be written to your project's files; "
            "remove it and use a git credential helper"
        )
    path, _, revision = parts.path.partition("@")
    return GitSource(urlunsplit(parts._replace(path=path)), revision)

"""Rebuild the project as it was before the conversion, in a temporary folder."""

from __future__ import annotations

import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from taskmq_migrate.output.writing import recorded_originals
from taskmq_migrate.problems import Refused
from taskmq_migrate.scan.discovery import find_files, is_git_tree

__all__ = ["Tree", "old_tree", "working_tree"]


@dataclass(frozen=True)
class Tree:
    """One version of a project. ``top`` is the top of its repository, or else ``root``."""

    label: str
    top: Path
    root: Path


def working_tree(root: Path) -> Tree:
    """The project as it is now."""
    root = root.resolve()
    top = Path(_git(root, "rev-parse", "--show-toplevel").strip()) if is_git_tree(root) else root
    return Tree("the working tree", top.resolve(), root)


def old_tree(current: Tree, revision: str | None, folder: Path) -> Tree:
    """The project at a git revision, or else before the last apply. Raises `Refused`."""
    top = folder.resolve() / current.top.name
    top.mkdir()
    if is_git_tree(current.root):
        _check_out(current.top, revision or "HEAD", top)
        return Tree(revision or "HEAD", top, top / current.root.relative_to(current.top))
    if revision is not None:
        raise Refused(f"--before {revision} needs git, and {current.root} is not in a checkout")
    _restore(current.root, top)
    return Tree("the undo copy", top, top)


def _check_out(repository: Path, revision: str, target: Path) -> None:
    index = {"GIT_INDEX_FILE": f"{target}.index"}  # The user's index stays untouched.
    _git(repository, "read-tree", "--end-of-options", revision, variables=index)
    _git(repository, "checkout-index", "--all", f"--prefix={target}/", variables=index)
    # The app may need ignored files, such as .env, and submodules, which are empty folders here.
    listing = ("ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory")
    ignored = _git(repository, *listing).split("\0")
    staged = _git(repository, "ls-files", "-z", "--stage").split("\0")
    submodules = [each.partition("\t")[2] for each in staged if each.startswith("160000")]
    for name in filter(None, [*ignored, *submodules]):
        link = target / name
        if name in submodules and link.is_dir() and not any(link.iterdir()):
            link.rmdir()
        if "__pycache__" not in link.parts and link.parent.is_dir() and not os.path.lexists(link):
            _mirror(repository / name, link)


def _restore(root: Path, target: Path) -> None:
    originals = recorded_originals(root)
    if not originals:
        raise Refused(
            f"there is no earlier version to compare with: {root} is not a git checkout and has "
            "no undo copy. Run `taskmq-migrate apply` first"
        )
    for name in {*find_files(root, (root,)), *originals}:
        path = target / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if name in originals:
            path.write_bytes(originals[name])
        else:
            _mirror(root / name, path)


def _mirror(source: Path, target: Path) -> None:
    """Modules are copied, since they may derive import paths from their resolved location."""
    if source.suffix == ".py" and source.is_file():
        shutil.copyfile(source, target)
    else:
        target.symlink_to(source)


def _git(folder: Path, *arguments: str, variables: dict[str, str] | None = None) -> str:
    command = ["git", *arguments]
    environ = {**os.environ, **(variables or {})}
    try:
        done = subprocess.run(command, cwd=folder, env=environ, capture_output=True, check=False)
    except OSError as error:
        raise Refused(f"git cannot be run: {error.strerror}") from None
    if done.returncode:
        raise Refused(f"git {arguments[0]} failed: {done.stderr.decode(errors='replace').strip()}")
    return os.fsdecode(done.stdout)

"""Find the app of a project, and the folder from which it is imported."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from taskmq_migrate.model import Kind
from taskmq_migrate.problems import Refused
from taskmq_migrate.scan.discovery import find_files
from taskmq_migrate.shell.workercommands import apps_in_commands
from taskmq_migrate.text.kinds import is_test_file, kind_of

from .trees import Tree

__all__ = ["AppLocation", "locate_app"]

CREATES_APP = re.compile(
    r"(?m)^[ \t]*\w+(?:\s*:\s*[\w.]+)?\s*=\s*"
    r"(?:(?:celery\.)?Celery|taskmq\.App|(?P<bare>(?:Converted)?(?:Django)?App))\("
)


@dataclass(frozen=True)
class AppLocation:
    """An app as ``-A`` names it, and the folder that contains its top-level package."""

    name: str
    import_root: Path


def locate_app(tree: Tree, name: str | None) -> AppLocation:
    """The named app; else the one that worker commands start; else the only one created."""
    files = list(find_files(tree.root, (tree.root,)))
    modules = [each for each in files if each.endswith(".py")]
    if name is not None:
        return AppLocation(name, tree.root / (_import_root(name, modules) or ""))
    found = _in_commands(tree.root, files, modules) or _in_modules(tree.root, modules)
    if len(found) != 1:
        names = ", ".join(sorted(each.name for each in found))
        problem = f"has several apps ({names})" if found else "has no app that can be detected"
        raise Refused(f"{tree.label} {problem}; name one with -A module:attribute")
    return found[0]


def _in_commands(root: Path, files: list[str], modules: list[str]) -> list[AppLocation]:
    commands = [each for each in files if kind_of(each) not in (None, Kind.PYTHON)]
    names = {name for each in commands for name in apps_in_commands(_read(root / each))}
    found = [
        AppLocation(name, root / folder)
        for name in sorted(names, key=lambda each: (-len(each), each))
        if (folder := _import_root(name, modules)) is not None
    ]
    # "shop" and "shop.celery:app" are two spellings of one app.
    is_one_app = all(re.match(rf"{re.escape(each.name)}\b", found[0].name) for each in found)
    return found[:1] if is_one_app else found


def _in_modules(root: Path, modules: list[str]) -> list[AppLocation]:
    found = []
    for name in modules:
        text = "" if is_test_file(name) else _read(root / name)
        if any(not each["bare"] or "taskmq" in text for each in CREATES_APP.finditer(text)):
            folder = (root / name).parent
            while (folder / "__init__.py").exists() and folder != folder.parent:
                folder = folder.parent
            parts = (root / name).relative_to(folder).with_suffix("").parts
            found.append(AppLocation(".".join(parts).removesuffix(".__init__"), folder))
    return found


def _import_root(name: str, modules: list[str]) -> PurePosixPath | None:
    """The folder nearest to the project root that has the top-level module of an app."""
    top = re.split(r"[.:]", name)[0]
    path = name.partition(":")[0].replace(".", "/")
    wanted = (
        f"{path}.py",
        f"{path}/celery.py",
        f"{path}/__init__.py",
        f"{top}.py",
        f"{top}/__init__.py",
    )
    for ending in wanted:
        folders = [
            each.removesuffix(ending) for each in modules if f"/{each}".endswith(f"/{ending}")
        ]
        if folders:
            return PurePosixPath(min(folders, key=len))
    return None


def _read(path: Path) -> str:
    try:
        return path.read_text("utf-8", "replace")
    except OSError:
        return ""

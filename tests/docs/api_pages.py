"""Read the pages of docs/reference/api: the objects that they show, and their docstrings."""

import ast
import inspect
import pkgutil
import re
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

FOLDER = Path(__file__).parents[2] / "docs" / "reference" / "api"
ENTRY = re.compile(r"^::: (\S+)\n((?:    .*\n)*)", re.MULTILINE)
MEMBERS = re.compile(r" members: (?:false|\[(.*?)\])", re.DOTALL)


def shown_objects() -> dict[str, object]:
    """Every object of the pages, by the name under which it is shown."""
    found = {}
    for page in sorted(FOLDER.glob("*.md")):
        for path, options in ENTRY.findall(page.read_text()):
            chosen = MEMBERS.search(options)
            members = re.findall(r"\w+", chosen[1] or "") if chosen else []
            found.update(_with_members(path, pkgutil.resolve_name(path), members))
    return found


def _with_members(path: str, owner: object, members: list[str]) -> Iterator[tuple[str, object]]:
    yield path, owner
    for name in members:
        # An attribute of instances is not on the class.
        is_there = isinstance(owner, ModuleType) or hasattr(owner, name)
        yield f"{path}.{name}", getattr(owner, name) if is_there else None


def examples() -> dict[str, str]:
    """The docstrings on the pages that have examples, by the name of their object."""
    texts = {}
    for path, each in shown_objects().items():
        # `type` finds a proxy's own class, without looking its target up.
        if issubclass(type(each), (type, ModuleType)) or inspect.isfunction(each):
            texts[path] = inspect.cleandoc(each.__doc__ or "")
    texts["taskmq.INJECTED"] = _docstring_of_variable("taskmq.tasks.injection", "INJECTED")
    return {path: text for path, text in texts.items() if ">>>" in text}


def _docstring_of_variable(module: str, name: str) -> str:
    body = ast.parse(inspect.getsource(pkgutil.resolve_name(module))).body
    index = next(n for n, each in enumerate(body) if ast.unparse(each).startswith(f"{name}:"))
    return inspect.cleandoc(body[index + 1].value.value)

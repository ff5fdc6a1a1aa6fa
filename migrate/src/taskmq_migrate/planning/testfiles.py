"""Find the Python files that only tests use."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

from taskmq_migrate.index.moduleindex import ModuleIndex
from taskmq_migrate.text.kinds import is_test_file

__all__ = ["find_test_files"]

CONVENTIONAL = re.compile(r"(?:^|/)(?:tests?/|(?:tests|test_\w+|conftest)\.py$)")
TEST_CODE = re.compile(rb"\b(?:def test|unittest|pytest|django\.test)")
IMPORTS_PYTEST = re.compile(rb"(?m)^(?:lazy )?(?:import|from) pytest\b")
IMPORT = re.compile(
    r"(?m)^[ \t]*(?:lazy[ \t]+)?(?:from[ \t]+(\.*)([\w.]*)[ \t]+)?import[ \t]+(\([^)]*\)|.*)"
)
DOTTED_STRING = re.compile(r"""["'](\w+\.[\w.]+)["':]""")


def find_test_files(index: ModuleIndex, read: Callable[[str], bytes]) -> frozenset[str]:
    """Tests and fixture modules, except those that other code imports or names in a string."""
    tests = {path for path in index.modules if _is_test(path, read(path))}
    stems = {index.modules[path].module.rpartition(".")[2] for path in tests}
    waiting = [path for path in index.modules if path not in tests]
    while waiting and tests:
        path = waiting.pop()
        for name in _named_modules(path, read(path).decode(errors="replace")):
            found = index.module(name, path) if name.rpartition(".")[2] in stems else None
            if found is None or found.path not in tests:
                continue
            collects_fixtures = path.endswith("__init__.py") and IMPORTS_PYTEST.search(
                read(found.path)
            )
            if not collects_fixtures:
                tests.remove(found.path)
                waiting.append(found.path)
    return frozenset(tests)


def _is_test(path: str, raw: bytes) -> bool:
    """A name such as ``lab_tests/views.py`` is not enough."""
    if "management/commands/" in path and "tests/" not in path:
        return False
    if is_test_file(path):
        return bool(CONVENTIONAL.search(path) or TEST_CODE.search(raw))
    return b"pytest" in raw and IMPORTS_PYTEST.search(raw) is not None


def _named_modules(path: str, text: str) -> Iterator[str]:
    for dots, module, names in IMPORT.findall(text):
        package = path.split("/")[: -len(dots)] if dots else []
        start = [*package, module] if module else package
        yield ".".join(start)
        yield from (".".join([*start, name]) for name in re.findall(r"[\w.]+", names))
    for name in DOTTED_STRING.findall(text):
        yield from (name, name.rpartition(".")[0])

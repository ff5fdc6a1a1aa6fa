"""The ``flower`` requirement gives way to the packages that ``taskmq web`` needs."""

from __future__ import annotations

import re
from collections.abc import Iterator

import libcst as cst

from taskmq_migrate.model import Edit, Example, Kind, Page, Site, Span
from taskmq_migrate.parsing.document import Document
from taskmq_migrate.parsing.names import literal_text
from taskmq_migrate.parsing.pythonfile import PythonFile
from taskmq_migrate.problems import Unclear
from taskmq_migrate.requirements.declared import Declared, declared
from taskmq_migrate.requirements.dependencies import parsed
from taskmq_migrate.requirements.pins import EXTRAS, conflicts
from taskmq_migrate.requirements.requirementlists import has_hashes
from taskmq_migrate.rule import TextRule
from taskmq_migrate.shell.commandfiles import in_files
from taskmq_migrate.shell.commands import commands
from taskmq_migrate.shell.shellwords import packages_from

WEB = EXTRAS["web"]
NEEDED = WEB | {"fastapi": ">=0.115.3"}
"""An earlier FastAPI excludes the Starlette that the dashboard needs."""
PACKAGES = [f"{name}{versions}" for name, versions in WEB.items()]
QUOTED = [f'"{each}"' for each in PACKAGES]
MANIFESTS = (Kind.REQUIREMENTS, Kind.INI, Kind.TOML)
SCRIPTS = (Kind.DOCKERFILE, Kind.MAKEFILE, Kind.SHELL, Kind.YAML)


class FlowerRequirement(TextRule):
    id = "TMQ152"
    title = "flower in requirements is replaced by the packages that taskmq web needs"
    kinds = frozenset({*MANIFESTS, *SCRIPTS, Kind.PYTHON})
    words = ("flower", "Flower")
    page = Page(
        why="taskmq web replaces Flower. It needs Jinja, Starlette and Uvicorn.",
        risk="The lock file must be regenerated. A pin that excludes a needed version is marked.",
        examples=(
            Example(
                "requirements.txt",
                before="flower==2.0.1\nuvicorn==0.34.0\n",
                after="jinja2>=3.1\nstarlette>=0.40\nuvicorn==0.34.0\n",
            ),
            Example(
                "setup.cfg",
                before="[options]\ninstall_requires =\n    flower\n",
                after="[options]\ninstall_requires =\n" + "".join(f"    {n}\n" for n in PACKAGES),
            ),
            Example(
                "pyproject.toml",
                before='[project]\ndependencies = ["flower"]\n',
                after=f"[project]\ndependencies = [{', '.join(QUOTED)}]\n",
            ),
            Example(
                "setup.py",
                before='setup(install_requires=["flower>=2"])\n',
                after=f"setup(install_requires=[{', '.join(QUOTED)}])\n",
            ),
            *in_files(SCRIPTS, "pip install flower", f"pip install {' '.join(QUOTED)}"),
        ),
    )

    def sites(self, file: Document) -> Iterator[Site]:
        if isinstance(file, PythonFile):
            yield from _in_setup_py(file) if file.path.rpartition("/")[2] == "setup.py" else ()
            return
        if file.kind in SCRIPTS:
            yield from _in_install_commands(file)
            return
        if "constraint" in file.path or (file.kind is Kind.REQUIREMENTS and has_hashes(file)):
            return  # It installs nothing, or a resolver writes it.
        found = declared(file)
        for flower in (each for each in found if each.name == "flower"):
            span = flower.span(file) or _line_of_flower(file)
            try:
                edit = _replacement(file, flower, span, found)
            except Unclear as problem:
                yield file.mark(span, str(problem))
            else:
                yield file.convert(span, "taskmq web replaces flower", edit)


def _in_setup_py(file: PythonFile) -> Iterator[Site]:
    for element in file.nodes(cst.Element):
        if (parsed(literal_text(element.value) or "") or ("",))[0] != "flower":
            continue
        statement = file.code(file.statement(element))
        before = statement[: statement.index(file.code(element.value))]
        lists = re.findall(r"(\w+)\s*=\s*[\[({]", before)
        if lists and "require" in lists[-1].lower():  # not a keyword or a package's name
            edit = file.swap(element.value, ", ".join(QUOTED))
            yield file.convert_at(element.value, "taskmq web replaces flower", edit)


def _in_install_commands(file: Document) -> Iterator[Site]:
    for command in commands(file):
        for word in command.words[packages_from(command) :]:
            if (parsed(word.value) or ("",))[0] == "flower":
                # Inside other quotes, the versions could not be protected from the shell.
                line = file.text[file.line_start(word.span.start) : word.span.start]
                is_quoted = line.count('"') % 2 or line.count("'") % 2
                text = (", " if command.listed else " ").join(WEB if is_quoted else QUOTED)
                edit = file.replace(word.span, text)
                yield file.convert(word.span, "taskmq web replaces flower", edit)


def _line_of_flower(file: Document) -> Span:
    return next(each for each in file.lines() if "flower" in file.source(each).lower())


def _replacement(file: Document, flower: Declared, span: Span, found: list[Declared]) -> Edit:
    """Raises `Unclear` if the packages cannot be added."""
    for each in found:
        if each.name in NEEDED and conflicts(each.versions, NEEDED[each.name]):
            raise Unclear(
                f"taskmq web replaces flower, and needs {each.name}{NEEDED[each.name]}; upgrade "
                "that pin, or remove flower"
            )
    present = {each.name for each in found if each.group == flower.group}
    missing = {name: versions for name, versions in WEB.items() if name not in present}
    start = file.line_start(span.start)
    end = next((each for each in file.line_starts if each > span.end), len(file.text))
    before, after = file.text[start : span.start], file.text[span.end : end]
    quote = before[-1:] if file.kind is Kind.TOML and not flower.is_table_entry else ""
    names = [f"{quote}{name}{versions}{quote}" for name, versions in missing.items()]
    indent = before[: len(before) - len(before.lstrip())]
    is_alone = before == indent + quote and "]" not in after.partition("#")[0]
    if flower.is_table_entry and re.match(r"""(?i)\s*["']?flower["']?\s*=\s*["']""", before):
        lines = [f'{name} = "{versions}"' for name, versions in missing.items()]
    elif is_alone and not flower.is_table_entry:
        lines = [f"{each}," if quote else each for each in names]
    elif quote:
        comma = re.match(r"\s*,\s*", after[1:]) if not names else None
        whole = Span(span.start - 1, span.end + 1 + (comma.end() if comma else 0))
        return file.replace(whole, ", ".join(names))
    else:
        raise Unclear(f"taskmq web replaces flower; require {', '.join(PACKAGES)} instead")
    return file.replace(Span(start, end), *(f"{indent}{each}{file.newline}" for each in lines))


RULE = FlowerRequirement()

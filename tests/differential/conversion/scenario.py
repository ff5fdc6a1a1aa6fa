"""A scenario: a few source files, and a function that uses them."""

import re
import textwrap
from dataclasses import dataclass

from tests.differential.canvases import Canvas


@dataclass(frozen=True)
class Scenario:
    name: str
    """The end of each file's name. ``caller_<name>.run()`` returns what the caller sees."""
    features: list[str]
    files: dict[str, str]
    canvas: Canvas | None = None


def indented(code, levels=1):
    return textwrap.indent(textwrap.dedent(code).strip("\n"), "    " * levels)


def module(imports, *definitions):
    """The text of a module, with those of the import lines whose last name it uses."""
    body = "\n\n\n".join(textwrap.dedent(each).strip("\n") for each in definitions if each)
    used = [line for line in imports if re.search(rf"(?<![.\w]){line.split()[-1]}\b", body)]
    return "\n".join(used) + f"\n\n\n{body}\n"

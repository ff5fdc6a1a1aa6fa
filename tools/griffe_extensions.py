"""How `make docs` adapts docstrings and attributes for the API pages."""

import re
import textwrap
from typing import Any

import griffe

DOCTEST = re.compile(r"(?:\A|(?<=\n\n))>>> .+(?:\n.+)*")
INDENTED_CODE = re.compile(r"(?<=\n\n) {4}.+(?:\n+ {4}.+)*")


class FencedExamples(griffe.Extension):
    """Put each example in a fenced block. Markdown would read ``>>>`` as nested block quotes."""

    def on_instance(self, *, obj: griffe.Object, **kwargs: Any) -> None:
        if obj.docstring is not None:
            text = INDENTED_CODE.sub(self._fence_python, obj.docstring.value)
            obj.docstring.value = DOCTEST.sub("```pycon\n\\g<0>\n```", text)

    @staticmethod
    def _fence_python(code: re.Match[str]) -> str:
        return f"```python\n{textwrap.dedent(code[0])}\n```"


class PlainAttributes(griffe.Extension):
    """Show the default of an attribute, and not the code that initializes it."""

    def on_attribute_instance(self, *, attr: griffe.Attribute, **kwargs: Any) -> None:
        value = attr.value
        if isinstance(value, griffe.ExprCall) and str(value.function) in ("initially", "option"):
            attr.value = value.arguments[0]
        elif attr.labels == {"instance-attribute"}:
            attr.value = None

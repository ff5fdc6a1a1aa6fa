"""A TOML file: read with tomlkit, edited in place."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Sequence
from typing import Any

import tomlkit
from tomlkit.exceptions import TOMLKitError

from taskmq_migrate.index.facts import Facts
from taskmq_migrate.model import Edit, Kind, Span
from taskmq_migrate.problems import TOO_DEEP, Unreadable

from .document import Document

__all__ = ["TomlFile", "parse_toml"]

PLACEHOLDER = "taskmq-migrate-placeholder"
LONG_KEY = re.compile(
    r"""(?m)(?:^|[{,])[\[ \t]*(?:(?:[\w-]+|"[^"\n]*"|'[^'\n]*')[ \t]*\.[ \t]*){40}"""
)
"""tomlkit's time grows steeply with the parts of a dotted key."""
QUOTED = re.compile(r"""["](?:\\.|[^"\\\n])*"|'[^'\n]*'""")


def parse_toml(text: str) -> tomlkit.TOMLDocument:
    """Raises `Unreadable`."""
    if LONG_KEY.search(text):
        raise Unreadable(TOO_DEEP)
    try:
        return tomlkit.parse(text)
    except TOMLKitError as error:
        raise Unreadable(f"is not valid TOML: {error}") from None
    except RecursionError:
        raise Unreadable(TOO_DEEP) from None


class TomlFile(Document):
    """A TOML document."""

    def __init__(self, path: str, text: str, facts: Facts) -> None:
        super().__init__(path, Kind.TOML, text, facts)
        self.data = self._parse()

    def _parse(self) -> tomlkit.TOMLDocument:
        data = parse_toml(self.text)
        if tomlkit.dumps(data) != self.text:
            raise Unreadable("the parser cannot reproduce it exactly")
        return data

    def changed(self, change: Callable[[tomlkit.TOMLDocument], None]) -> tuple[Edit, ...]:
        """The edits that result from changing the parsed document; other lines are unchanged."""
        data = self._parse()
        change(data)
        return _line_edits(self.text, tomlkit.dumps(data))

    def string_span(self, keys: Sequence[str | int]) -> Span | None:
        """The position of the string at a key path, without its quotes."""
        data = self._parse()
        holder: Any = data
        for key in keys[:-1]:
            holder = holder[key]
        value = str(holder[keys[-1]])
        # tomlkit records no positions, so put a placeholder there and find it in the output.
        holder[keys[-1]] = PLACEHOLDER
        start = tomlkit.dumps(data).find(PLACEHOLDER)
        if start < 0 or self.text[start - 1 : start] not in ("'", '"'):
            return None
        found = QUOTED.match(self.text, start - 1)
        if found is None or str(tomlkit.value(found[0])) != value:
            return None
        return Span(start, found.end() - 1)


def _line_edits(old: str, new: str) -> tuple[Edit, ...]:
    """One edit for each run of lines that differ."""
    before, after = old.splitlines(keepends=True), new.splitlines(keepends=True)
    starts = [0]
    for line in before:
        starts.append(starts[-1] + len(line))
    matcher = difflib.SequenceMatcher(None, before, after, autojunk=False)
    return tuple(
        Edit(starts[a1], starts[a2], ("".join(after[b1:b2]),))
        for tag, a1, a2, b1, b2 in matcher.get_opcodes()
        if tag != "equal"
    )

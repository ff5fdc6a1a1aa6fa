"""One view of the requirements that a file declares, whatever its format."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from packaging.utils import canonicalize_name

from taskmq_migrate.model import Edit, Kind, Span
from taskmq_migrate.parsing.document import Document
from taskmq_migrate.parsing.tomlfile import TomlFile

from .dependencies import parsed
from .requirementlists import Keys, arrays, configured, lines, tables

__all__ = ["Declared", "declared", "insert_before"]

VERSIONS = re.compile(r"[\w.-]+\s*(?:\[[^\]]*\])?\s*(?P<versions>[^;]*?)\s*(?:;|$)")


@dataclass(frozen=True)
class Declared:
    """One requirement. ``versions`` is empty for any version, a URL or a path."""

    name: str
    extras: frozenset[str]
    versions: str
    group: Keys = ()
    """The key path of its list or table, in a TOML file."""
    is_table_entry: bool = False
    place: Span | Keys = ()
    """Its position, or the key path of its string in a TOML file."""

    def span(self, file: Document) -> Span | None:
        """The requirement's position; for a table entry, that of its version."""
        if isinstance(self.place, Span):
            return self.place
        return file.string_span(self.place) if self.place and isinstance(file, TomlFile) else None

    def versions_span(self, file: Document) -> Span | None:
        """The position of the version specifiers."""
        span = self.span(file)
        if span is None or self.is_table_entry:
            return span
        found = VERSIONS.match(file.text, span.start, span.end)
        return None if found is None else Span(*found.span("versions"))


def declared(file: Document) -> list[Declared]:
    """The requirements of a requirements, INI or TOML file."""
    if isinstance(file, TomlFile):
        return [*_in_arrays(file), *_in_tables(file)]
    found = lines(file) if file.kind is Kind.REQUIREMENTS else configured(file)
    return [each for text, span in found for each in _from_text(text, span, ())]


def insert_before(file: Document, requirement: Declared, name: str, versions: str) -> Edit | None:
    """An edit that adds a requirement before another, if the layout allows it."""
    span = requirement.span(file)
    if span is None:
        return None
    start = file.line_start(span.start)
    before = file.text[start : span.start]
    if requirement.is_table_entry:
        key = before.partition("=")[0].strip(" \t\"'")
        if key == "version" or "[" in key:
            return None
        return file.insert(start, f'{name} = "{versions}"{file.newline}')
    if file.kind is Kind.TOML:
        indent, quote = before[:-1], before[-1]
        gap = " " if indent.strip() else f"{file.newline}{indent}"
        return file.insert(span.start - 1, f"{quote}{name}{versions}{quote},{gap}")
    return None if before.strip() else file.insert(start, f"{before}{name}{versions}{file.newline}")


def _from_text(text: str, place: Span | Keys, group: Keys) -> Iterator[Declared]:
    found = parsed(text)
    if found is not None:
        name, parts = found
        yield Declared(name, frozenset(parts.extras), str(parts.specifier), group, place=place)


def _in_arrays(file: TomlFile) -> Iterator[Declared]:
    for keys, array in arrays(file.data):
        for number, item in enumerate(array):
            if isinstance(item, str):
                yield from _from_text(str(item), (*keys, number), keys)


def _in_tables(file: TomlFile) -> Iterator[Declared]:
    for keys, table in tables(file.data):
        for key, value in table.items():
            place: Keys = (*keys, key)
            version, extras = value, frozenset[str]()
            if isinstance(value, Mapping):
                version, extras = value.get("version"), frozenset(value.get("extras", ()))
                place = (*place, "version")
            if not isinstance(version, str):
                version, place = "", ()
            yield Declared(canonicalize_name(key), extras, str(version), keys, True, place)

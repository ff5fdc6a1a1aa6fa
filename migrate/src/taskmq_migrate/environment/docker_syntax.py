"""Split a Dockerfile into instructions, and read what they copy into the image."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass

__all__ = ["Copy", "Instruction", "copy_line", "instructions"]

INSTRUCTION = re.compile(
    r"""(?mx)
    ^[ \t]*(?P<keyword>[A-Za-z]+)[ \t]
    (?:.*\\[ \t]*\r?\n(?:[ \t]*(?:\#.*)?\r?\n)*)*.*
    """
)
HEREDOC = re.compile(r"""<<-?["']?(\w+)""")
NOT_WORDS = re.compile(r"(?m)^[ \t]*#.*|\\[ \t]*\r?$")
WORD = re.compile(r"""(?:"[^"]*"|'[^']*'|\S)+""")
LISTED = re.compile(r'(?s)\s*\w+\s+(?:--\S+\s+)*(\[\s*".*\])\s*')
DIRECTIVE = re.compile(r"#\s*(?:syntax|escape|check)\s*=")


@dataclass(frozen=True)
class Copy:
    """A path or pattern in the build context, and where a ``COPY`` or a bind mount puts it."""

    source: str
    target: str
    is_into_folder: bool = False


@dataclass(frozen=True)
class Instruction:
    """One instruction, with its continuation lines and here-documents."""

    keyword: str
    text: str
    start: int
    with_comments: int
    """Where the comment lines above it start."""

    @property
    def words(self) -> list[str]:
        """The arguments, without quotes."""
        text = NOT_WORDS.sub("", self.text)
        if listed := LISTED.fullmatch(text):
            flags = re.findall(r"--\S+", text[: listed.start(1)])
            return [*flags, *re.findall(r'"([^"]*)"', listed[1])]
        return [re.sub("[\"']", "", each) for each in WORD.findall(text)[1:]]

    def assignments(self) -> list[tuple[str, str]]:
        """The variables that an ``ARG`` or ``ENV`` gives a value."""
        words = self.words
        if len(words) == 2 and "=" not in words[0]:
            return [(words[0], words[1])]
        return [each.partition("=")[::2] for each in words if "=" in each]

    def copies(self) -> Iterator[Copy]:
        """What it takes from the build context."""
        words = self.words
        if self.keyword == "RUN":
            yield from _bind_mounts(words)
        elif self.keyword in ("ADD", "COPY") and not _is_from_a_stage(words):
            *sources, target = [each for each in words if not each.startswith("--")] or [""]
            for each in sources:
                yield Copy(_normal(each), target, len(sources) > 1 or target.endswith("/"))

    def copies_requirements_from_a_stage(self) -> bool:
        words = self.words if self.keyword == "COPY" else []
        return _is_from_a_stage(words) and any(re.search(r"requirements.*\.txt", n) for n in words)


def instructions(text: str) -> Iterator[Instruction]:
    """The instructions of a Dockerfile, in order."""
    position = 0
    while found := INSTRUCTION.search(text, position):
        start, end = found.span()
        for delimiter in HEREDOC.findall(found[0]):
            closing = re.compile(rf"(?m)^\t*{delimiter}\r?$").search(text, end)
            end = closing.end() if closing else end
        above = start
        for line in reversed(text[position:start].splitlines(keepends=True)):
            if not line.lstrip().startswith("#") or DIRECTIVE.match(line):
                break
            above -= len(line)
        yield Instruction(found["keyword"].upper(), text[start:end], start, above)
        position = end


def copy_line(source: str, target: str) -> str:
    """A ``COPY`` instruction, in the list form if a path needs it."""
    if re.search(r"\s", source + target):
        return f"COPY {json.dumps([source, target], ensure_ascii=False)}"
    return f"COPY {source} {target}"


def _bind_mounts(words: list[str]) -> Iterator[Copy]:
    for word in words:
        if not word.startswith("--mount="):
            continue
        mount = dict(each.partition("=")[::2] for each in word[len("--mount=") :].split(","))
        target = mount.get("target") or mount.get("dst") or mount.get("destination")
        if target and mount.get("type", "bind") == "bind" and "from" not in mount:
            yield Copy(_normal(mount.get("source") or mount.get("src") or "."), target)


def _is_from_a_stage(words: list[str]) -> bool:
    return any(each.startswith("--from=") for each in words)


def _normal(source: str) -> str:
    return source.removeprefix("./").strip("/") or "."

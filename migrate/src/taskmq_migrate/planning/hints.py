"""Search the project's text for mocks and settings that affect tasks without importing them."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

__all__ = ["Hints", "Mock", "find_hints"]

DOTTED_STRING = re.compile(rb"""["']([\w.]+)["']""")
EARLY_ACK = re.compile(rb"""(?i)(?:task|celery)_acks_late["']?\]?\s*[=:](?!=)\s*(?!\s|True)""")
CUSTOM_NAMES = re.compile(rb"def gen_task_name\b")
CLASS_MOCK = re.compile(rb"""\bTask(?:\.(\w+)["']|,\s*["'](\w+)["'])""")
LOOK_BEHIND_BYTES = 200


@dataclass(frozen=True)
class Mock:
    """A string such as ``"shop.tasks.send.retry"`` in a file that patches. ``attribute`` is empty
    where the whole task, or its module, may be replaced."""

    path: str
    line: int
    attribute: str
    owner: str = ""
    """The text before the attribute."""


@dataclass
class Hints:
    """Found by patterns, so a match may be a false alarm; that only delays a conversion."""

    mocks: dict[str, list[Mock]] = field(default_factory=dict)
    """By the name of the task's function or module."""
    class_mocks: set[str] = field(default_factory=set)
    """Attributes of ``celery.Task`` itself that are patched."""
    early_ack: str = ""
    """The file that may switch ``task_acks_late`` off for all tasks."""
    early_ack_line: int = 0
    custom_names: str = ""
    """The file that overrides how tasks are named."""
    stored_conflicts: dict[str, str] = field(default_factory=dict)
    """See `stored.conflicts_of`."""


def find_hints(files: Iterable[tuple[str, bytes]], names: frozenset[str]) -> Hints:
    """Scan Python files. ``names`` are those of the tasks and of their modules."""
    hints = Hints()
    for path, raw in files:
        if (b"cks_late" in raw or b"CKS_LATE" in raw) and (found := EARLY_ACK.search(raw)):
            hints.early_ack, hints.early_ack_line = path, raw.count(b"\n", 0, found.start()) + 1
        if b"elery" in raw:
            hints.custom_names = path if CUSTOM_NAMES.search(raw) else hints.custom_names
        if b"patch" in raw:
            _find_mocks(path, raw, names, hints)
    return hints


def _find_mocks(path: str, raw: bytes, names: frozenset[str], hints: Hints) -> None:
    if b"elery" in raw:
        hints.class_mocks.update((one or other).decode() for one, other in CLASS_MOCK.findall(raw))
    for match in DOTTED_STRING.finditer(raw):
        parts = match.group(1).decode().split(".")
        before = raw[max(0, match.start() - LOOK_BEHIND_BYTES) : match.start()]
        if names.isdisjoint(parts) or not _is_in_patch_call(before):
            continue
        line = raw.count(b"\n", 0, match.start()) + 1
        index = max(at for at, part in enumerate(parts) if part in names)
        attribute = parts[index + 1] if index + 1 < len(parts) else ""
        owner = ".".join(parts[: index + 1])
        hints.mocks.setdefault(parts[index], []).append(Mock(path, line, attribute, owner))


def _is_in_patch_call(before: bytes) -> bool:
    """Whether a string may be a patch target: not an argument of some other call."""
    head, bracket, arguments = before.rpartition(b"(")
    if not bracket or b")" in arguments:
        return before.rstrip().endswith(b"=")  # TARGET = "shop.tasks.send"
    return head.endswith((b"patch", b"patch.object", b"setattr", b"spy"))

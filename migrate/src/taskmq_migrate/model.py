"""The value types of the codemod: targets, sites, edits and rule pages."""

from __future__ import annotations

import enum
import re
from dataclasses import dataclass, field

__all__ = [
    "Action",
    "Edit",
    "Example",
    "Kind",
    "NewImport",
    "Page",
    "Safety",
    "Site",
    "Span",
    "Stage",
    "Status",
    "Target",
]


class Target(str, enum.Enum):
    """The API that a repository is converted to."""

    SHIM = "shim"
    NATIVE = "native"


class Safety(str, enum.Enum):
    """What a rule promises: ``safe`` keeps behaviour, ``unsafe`` may change it and waits for
    ``--unsafe``, ``report-only`` changes nothing."""

    SAFE = "safe"
    UNSAFE = "unsafe"
    REPORT_ONLY = "report-only"


class Stage(enum.IntEnum):
    """The earliest step of a conversion at which a rewrite keeps the project working."""

    ANY = 0
    """At any time: it does not leave Celery's API."""
    TASK = 1
    """With the task whose definition it is in."""
    CALL = 2
    """Once the task that it calls is native."""
    APP = 3
    """In the last step, when the app becomes a ``taskmq.App``."""


class Kind(str, enum.Enum):
    """Kinds of files, by how they are read."""

    PYTHON = "python"
    TOML = "toml"
    YAML = "yaml"
    REQUIREMENTS = "requirements"
    INI = "ini"
    DOCKERFILE = "dockerfile"
    PROCFILE = "procfile"
    SHELL = "shell"
    SYSTEMD = "systemd"
    MAKEFILE = "makefile"
    ENV = "env"


class Action(str, enum.Enum):
    """The action that a rule requests at a site."""

    CONVERT = "convert"
    MARK = "mark"
    REPORT = "report"


class Status(str, enum.Enum):
    """The outcome of a site. ``unsafe`` means that ``--unsafe`` would convert it."""

    CONVERTED = "converted"
    MARKED = "marked"
    UNSAFE = "unsafe"
    REPORTED = "reported"


@dataclass(frozen=True, order=True)
class Span:
    """A range of the text: offsets of characters, the end excluded."""

    start: int
    end: int


@dataclass(frozen=True)
class Edit:
    """Replaces ``start`` to ``end`` by parts: new text, or spans of the old text to keep.

    Other edits inside a kept span still apply, so edits nest.
    """

    start: int
    end: int
    parts: tuple[str | Span, ...]


@dataclass(frozen=True, order=True)
class NewImport:
    """A name that the module has to import: ``from module import name [as alias]``.

    An empty name means ``import module``.
    """

    module: str
    name: str = ""
    alias: str = ""

    def statement(self) -> str:
        alias = f" as {self.alias}" if self.alias else ""
        if not self.name:
            return f"import {self.module}{alias}"
        return f"from {self.module} import {self.name}{alias}"


@dataclass(frozen=True)
class Site:
    """One place that a rule matches.

    All edits of a site are made, or none. `released` are the references to imported names that the
    edits take away: an import that has no other reference goes too.
    """

    action: Action
    span: Span
    message: str
    edits: tuple[Edit, ...] = ()
    imports: tuple[NewImport, ...] = ()
    released: tuple[Span, ...] = ()
    safety: Safety | None = None  # set if the site is less safe than its rule
    stage: Stage | None = None  # set if it differs from the rule's stage
    task: str = ""  # the full name of the task that the site calls, or of its decorator
    notice: str = ""  # a difference that the conversion makes, for the summary of the run
    blocks: bool = True  # false for a marker that lists work to do, but allows the last step
    is_fatal: bool = False  # no comment accepts this marker: the converted app would not start

    def marked(self, why: str) -> Site:
        """The same site, left as it is with a marker."""
        return Site(Action.MARK, self.span, why)


@dataclass(frozen=True)
class Example:
    """A file before and after a rule. `others` are further files of the project, as context.

    ``after`` is empty where the rule only reports; then ``reports`` says how often. Where it only
    marks, ``before`` can be left out.
    """

    path: str
    before: str = ""
    after: str = ""
    others: dict[str, str] = field(default_factory=dict)
    reports: int = 0

    def __post_init__(self) -> None:
        unmarked = re.sub(r"(?m)^[ \t]*# TODO\(taskmq-migrate .*\n", "", self.after)
        object.__setattr__(self, "before", self.before or unmarked)


@dataclass(frozen=True)
class Page:
    """What `taskmq-migrate explain` shows: why, examples, and what may go wrong."""

    why: str
    risk: str
    examples: tuple[Example, ...]

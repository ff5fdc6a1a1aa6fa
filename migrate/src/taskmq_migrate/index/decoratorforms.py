"""How a project's own task decorator can be converted. `native.decorators` finds this out."""

from __future__ import annotations

from dataclasses import dataclass, field

__all__ = ["Code", "DecoratorForm", "Expansion", "Global"]


@dataclass(frozen=True)
class Global:
    """A global name in the decorator's module, and the full name by which others import it."""

    name: str
    full: str


Code = tuple[str | Global, ...]
"""An expression that can be written in another module."""


@dataclass(frozen=True)
class Expansion:
    """The call of ``app.task`` or ``shared_task`` that a decorator of mere options stands for."""

    maker: Code
    options: dict[str, Code] = field(default_factory=dict)
    """Without those that a parameter gives and that have no default."""
    overridable: frozenset[str] = frozenset()
    """The options that a task may set to another value."""
    parameters: dict[str, str] = field(default_factory=dict)
    """The decorator's named parameters in order, each with the option that it sets."""


@dataclass(frozen=True)
class DecoratorForm:
    """``name`` is the decorator's full name, and ``path`` the file that defines it."""

    name: str
    path: str
    is_convertible: bool = False
    """Whether the definition can get native options."""
    options: frozenset[str] = frozenset()
    """The task options that the definition sets."""
    parameters: frozenset[str] = frozenset()
    """The keywords that the decorator takes for itself."""
    forwards: bool = False
    """Whether other keywords become task options."""
    can_keep_options: bool = False
    keeps_options: bool = False
    """Whether it passes all options on as ``celery=``, so that its tasks stay as they are."""
    expansion: Expansion | None = None
    is_expanded: bool = False
    """Whether its tasks get the expansion, in place of a converted definition."""

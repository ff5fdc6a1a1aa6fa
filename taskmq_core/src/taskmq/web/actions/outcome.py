"""What an action reports."""

from __future__ import annotations

from dataclasses import dataclass

__all__ = ["Outcome", "changed", "sentences"]


@dataclass(frozen=True)
class Outcome:
    """``count`` is how many things changed; ``job`` is the id of a job that was submitted."""

    message: str
    count: int
    job: str | None = None


def changed(has_changed: bool, subject: str, state: str) -> Outcome:
    """The outcome of switching ``subject`` to ``state``, which it may have had already."""
    return Outcome(f"{subject} {'is' if has_changed else 'was already'} {state}.", int(has_changed))


def sentences(*parts: str) -> str:
    """The parts that are not empty."""
    return " ".join(filter(None, parts))

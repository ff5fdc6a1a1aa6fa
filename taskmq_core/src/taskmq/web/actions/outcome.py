"""What an action reports."""

from __future__ import annotations

from dataclasses import asdict, dataclass

__all__ = ["Outcome", "changed", "lines", "sentences"]


@dataclass(frozen=True)
class Outcome:
    """``count`` is how many things changed; ``job`` is the id of a job that was submitted."""

    message: str
    count: int
    job: str | None = None
    left: int = 0
    """How many of the selected things did not change."""
    confirm: dict[str, str] | None = None
    """If set, nothing has changed yet: ``message`` is a question, and ``count`` is what would
    change. To go on, repeat the request with these fields in place of ``preview``."""

    def as_document(self) -> dict[str, object]:
        absent = {"left": 0, "confirm": None}
        return {name: x for name, x in asdict(self).items() if (name, x) not in absent.items()}


def changed(has_changed: bool, subject: str, state: str) -> Outcome:
    """The outcome of switching ``subject`` to ``state``, which it may have had already."""
    return Outcome(f"{subject} {'is' if has_changed else 'was already'} {state}.", int(has_changed))


def sentences(*parts: str) -> str:
    """The parts that are not empty."""
    return " ".join(filter(None, parts))


def lines(*parts: str) -> str:
    """The parts that are not empty, each on a line."""
    return "\n".join(filter(None, parts))

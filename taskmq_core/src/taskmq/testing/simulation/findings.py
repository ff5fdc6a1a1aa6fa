"""Record violations. Checks never raise, because workers and executors would catch the error."""

from __future__ import annotations

from .journal import Journal
from .rules import Rule, Violation

__all__ = ["Findings"]


class Findings:
    """The violations of one simulation."""

    def __init__(self, journal: Journal) -> None:
        self.journal = journal
        self.violations: list[Violation] = []

    def add(self, rule: Rule, text: str, job_id: str | None = None) -> None:
        message = f"job {job_id} {text}" if job_id else text
        self.violations.append(Violation(rule, self.journal.step, message, job_id))
        self.journal.add("!", f"{rule}: {message}")

    def expect(
        self, operation: str, found: object, expected: object, rule: Rule = "answer"
    ) -> None:
        if found != expected:
            self.add(rule, f"{operation} answered {found}, not {expected}")

    def failed(self, operation: str, error: Exception) -> None:
        """Record an error that no injected fault explains."""
        self.add("error", f"{operation}: {type(error).__name__}: {error}")

"""Apply an action to exactly the jobs that the operator has seen.

A request with ``preview`` returns a question and the jobs' fingerprints. The next request passes
them as ``seen``, and takes no other job. The server keeps no state between the two.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from taskmq.admin.bulk import FINGERPRINT, by_task, fingerprint
from taskmq.base.text import counted, shortened
from taskmq.errors import ConfigError
from taskmq.records import JobRecord
from taskmq.web.context import Context, Fields
from taskmq.web.job_search import FILTERS, Matches

from .outcome import Outcome, lines, sentences

__all__ = ["STALE", "Bulk", "seen_test"]

STALE = "Nothing was changed: the page was out of date. Look at it again."


@dataclass(frozen=True)
class Bulk:
    """An action on many jobs. ``question`` has ``{}`` for their number and ``noun``."""

    question: str
    noun: str
    apply: Callable[[Context, list[JobRecord], str], Outcome]
    effect: Callable[[Context, list[JobRecord]], str] = lambda context, jobs: ""
    nothing: str = "Nothing was changed: no job matches."
    """The answer if the action applies to no selected job."""

    def run(self, context: Context, fields: Fields, user: str, matches: Matches) -> Outcome:
        jobs = list(filter(seen_test(fields), matches.jobs))
        expected = fields.ids() if "ids" in fields.values else _seen(fields) or ()
        is_checked = fields.is_set("preview") or "seen" in fields.values
        if is_checked and not jobs:
            is_stale = "seen" in fields.values and (matches.jobs or not fields.is_set("preview"))
            return Outcome(sentences(STALE if is_stale else self.nothing, matches.note), 0)
        if fields.is_set("preview"):
            text = lines(
                self.question.format(counted(len(jobs), self.noun)),
                _filter_of(fields),
                by_task(jobs),
                self.effect(context, jobs),
                matches.note,
            )
            return Outcome(text, len(jobs), confirm={"seen": "".join(map(fingerprint, jobs))})
        outcome = self.apply(context, jobs, user)
        gone = max(0, len(expected) - len(jobs)) if is_checked else 0
        stale = f"Left {gone:,} that had changed meanwhile." if gone else ""
        message = sentences(outcome.message, stale, matches.note)
        return replace(outcome, message=message, left=outcome.left + gone)


def seen_test(fields: Fields) -> Callable[[JobRecord], bool]:
    """Whether the operator has seen a job. Without the field ``seen``, every job passes."""
    seen = _seen(fields)
    return lambda job: seen is None or fingerprint(job) in seen


def _seen(fields: Fields) -> set[str] | None:
    text = fields.values.get("seen")
    if text is None:
        return None
    if not isinstance(text, str) or len(text) % FINGERPRINT:
        raise ConfigError("seen must be the text that a request with preview has returned")
    return {text[start : start + FINGERPRINT] for start in range(0, len(text), FINGERPRINT)}


def _filter_of(fields: Fields) -> str:
    if "ids" in fields.values or "id" in fields.values:
        return ""
    names: Iterable[str] = (name for name in (*FILTERS, "error") if fields.text(name).strip())
    conditions = ", ".join(f"{name} = {shortened(fields.text(name), 200)}" for name in names)
    return f"Filter: {conditions or 'none'}."

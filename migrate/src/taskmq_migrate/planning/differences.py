"""What a project does differently after the last step."""

from __future__ import annotations

import re
from collections.abc import Iterable

__all__ = ["AFTER_LAST_STEP", "AROUND_THE_PROJECT", "differences_for"]

ALWAYS = ""
CANVAS = r"\.(?:si?|subtask)\(|\b(?<!inspect\.)signature\(|taskmq\.workflow"

AFTER_LAST_STEP = {
    "A task that Celery would lose with its worker runs again from the start, unless it had "
    "acks_late=False.": ALWAYS,
    "A SIGTERM to all of a worker's processes lets its tasks finish. SIGHUP ends a worker at "
    "once.": ALWAYS,
    "When a task's process dies, on_failure is called. task_failure is sent once for each "
    "failure.": "on_failure|task_failure",
    "A chain fails if a step expires. Submitting it raises for a step's wrong arguments.": CANVAS,
    "Every job has a state, also with ignore_result.": "ignore_result|store_result",
    "On Redis, each priority from 0 to 9 has its own rank; Celery has four.": "priority",
    "A crontab time that the clocks skip runs at the end of the gap, and an hourly one runs in "
    "both repeated hours.": r"cron(?:tab|\()|celery_beat",
    "A task with a soft limit above the hard one is sent, and the hard limit ends it.": (
        "soft_time_limit|timeout=.*hard_timeout"
    ),
    "A task can be sent to an undeclared queue.": "create_missing_queues",
    "These are no longer errors: get() in a task, and a set or dataclass as a value.": ALWAYS,
    "A failed job keeps its arguments in the store until result_expires, also without a "
    "backend.": ALWAYS,
}
"""`make last-step` finds these. Each has a pattern for the feature that it concerns."""

AROUND_THE_PROJECT = {
    "Results are in the job store. A process that still runs the old code, or another service, "
    "sees a converted producer's tasks as PENDING.": r"result_backend|backend\s*=|asyncresult",
    "Handlers that installed libraries connect to Celery's task signals are not called for native "
    "jobs. A worker names them at its start.": ALWAYS,
    "A worker logs in its own format, and from INFO up unless its command gives a level.": ALWAYS,
    "print() in a task goes to standard output, not to logging.": r"\bprint\(",
    "A type that a library has registered with kombu needs app.register_codec.": ALWAYS,
    "Eager mode keeps every job and its result in memory. In production, run a worker instead.": (
        "always_eager"
    ),
    "taskmq web has its own pages and JSON API. Links and scripts for Flower's need changing.": (
        "flower"
    ),
}
"""What other processes, libraries and tools see."""


def differences_for(files: Iterable[bytes]) -> tuple[str, ...]:
    """The differences that concern a feature which one of the files mentions."""
    text = b"\n".join(files).lower()
    known = AFTER_LAST_STEP | AROUND_THE_PROJECT
    return tuple(each for each, feature in known.items() if re.search(feature.encode(), text))

"""The table of actions, for both forms and the JSON API."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass

from taskmq.base.text import shortened
from taskmq.base.validation import nearest
from taskmq.errors import ConfigError
from taskmq.web.context import Context, Fields
from taskmq.web.job_search import FILTERS

from . import (
    dead_letters,
    jobs,
    limits,
    queues,
    rescheduling,
    revocation,
    schedules,
    workers,
    workflows,
)
from .outcome import Outcome
from .repeats import RepeatGuard

__all__ = ["ACTIONS", "SUBMIT", "Outcome", "RepeatGuard", "enabled_actions", "perform"]

logger = logging.getLogger("taskmq.web.audit")

NOT_LOGGED = ("args", "kwargs", "value", "value_json", "key", "argument")
"""Fields whose values may hold secrets."""
MAX_LOGGED = 20_000
"""Characters of an action's fields in its log line: enough for a page of ids."""
SUBMIT = "jobs/submit"


@dataclass(frozen=True)
class Action:
    run: Callable[[Context, Fields, str], Outcome]
    fields: tuple[str, ...]


CHECKED = ("preview", "seen")
LETTERS = ("ids", "task", "error", "queue", "all", *CHECKED)
MATCHES = (*FILTERS, "all", *CHECKED)

ACTIONS = {
    "queues/pause": Action(queues.pause, ("queue", "reason")),
    "queues/resume": Action(queues.resume, ("queue",)),
    "jobs/revoke": Action(revocation.revoke, ("ids", "preview")),
    "jobs/signal": Action(jobs.signal, ("id", "name", "value", "value_json", "key", "wait")),
    "jobs/run-now": Action(jobs.run_now, ("id",)),
    "dead-letters/replay": Action(dead_letters.replay, LETTERS),
    "dead-letters/delete": Action(dead_letters.delete, LETTERS),
    "dead-letters/edit": Action(
        dead_letters.edit, ("id", "args", "kwargs", "queue", "from_step", "seen")
    ),
    "schedules/pause": Action(schedules.pause, ("name",)),
    "schedules/resume": Action(schedules.resume, ("name",)),
    "schedules/run": Action(schedules.run, ("name", "seen")),
    "workflows/retry": Action(workflows.retry, ("id", "seen")),
    "workflows/cancel": Action(workflows.cancel, ("id", "preview")),
    "workflows/pause": Action(workflows.pause, ("id", "reason")),
    "workflows/resume": Action(workflows.resume, ("id",)),
    "queues/purge": Action(queues.purge, ("queue", "at_most", *CHECKED)),
    "jobs/reschedule": Action(rescheduling.reschedule, ("id", "eta")),
    "jobs/terminate": Action(revocation.terminate, ("ids", "preview")),
    "jobs/run-again": Action(jobs.run_again, ("ids", "preview")),
    SUBMIT: Action(jobs.submit, ("task", "args", "kwargs", "queue", "eta", "key")),
    "matches/revoke": Action(revocation.revoke_matches, MATCHES),
    "matches/terminate": Action(revocation.terminate_matches, MATCHES),
    "matches/run-again": Action(jobs.run_matches_again, MATCHES),
    "matches/replay": Action(dead_letters.replay_matches, MATCHES),
    "matches/delete": Action(dead_letters.delete_matches, MATCHES),
    "limits/set": Action(limits.override, ("task", "key", "queue", "rate", "concurrency")),
    "limits/end-cool-down": Action(limits.end_cool_down, ("task", "key", "revision")),
    "limits/reset": Action(limits.reset, ("task", "key", "queue", "revision")),
    "workers/stop": Action(workers.stop, ("name",)),
    "workers/resize": Action(workers.resize, ("name", "concurrency")),
}


def enabled_actions(*, allow_submit: bool) -> frozenset[str]:
    return frozenset(name for name in ACTIONS if allow_submit or name != SUBMIT)


def perform(context: Context, name: str, fields: Fields, user: str) -> Outcome:
    """Run an action and log one line, whether it succeeds or fails.

    The line is a warning, because Python and Django drop lower levels by default.
    """
    action = ACTIONS[name]
    given = {
        field: "(not logged)" if field in NOT_LOGGED else fields.values[field]
        for field in action.fields
        if fields.values.get(field) and field != "seen"
    }
    target = shortened(repr(given), MAX_LOGGED)
    try:
        _refuse_unknown(name, fields)
        outcome = action.run(context, fields, user)
    except Exception as error:
        logger.warning("%r: %s %s failed: %s", user, name, target, type(error).__name__)
        raise
    finally:
        context.sampler.invalidate()
    if outcome.confirm is None:
        logger.warning("%r: %s %s changed %d", user, name, target, outcome.count)
    return outcome


def _refuse_unknown(name: str, fields: Fields) -> None:
    if fields.values.get("preview", False) not in (True, False, "true"):
        raise ConfigError("nothing was changed: preview must be true or false")
    known = ACTIONS[name].fields
    for field in sorted(fields.values.keys() - set(known)):
        raise ConfigError(
            f"nothing was changed: {name} takes only {', '.join(known)}, and not "
            f"{field!r}{nearest(field, known)}"
        )

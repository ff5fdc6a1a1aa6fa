"""Mask everything that Sentry's client sends about a job.

Event processors see neither logs and streamed spans nor the stack of ``attach_stacktrace``. So
masking runs in the client's ``before_send`` callbacks, ahead of the program's own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import sentry_sdk

from taskmq.admin.masking.output import MaskedJob, mask, mask_named
from taskmq.execution.run_secrets import running_jobs

__all__ = ["JOBS", "NO_VARIABLES", "scrub_client"]

Item = dict[str, Any]

JOBS = "taskmq_jobs"
"""The key of an event's hint that lists the jobs that it is about."""
NO_VARIABLES = "taskmq_no_variables"
"""An event with this key in its hint is sent without local variables."""
CALLBACKS = tuple(f"before_send{kind}" for kind in ("", "_transaction", "_span", "_log", "_metric"))
FREE_TEXT = (
    *("body", "data", "description", "extra", "fingerprint", "logentry", "message", "name"),
    *("request", "user", "vars", "pre_context", "context_line", "post_context"),
)
"""The fields that can repeat an argument. Masking a part of an id or a time would break it."""
GENERATED = ("taskmq.", "messaging.", "sentry.")
"""Prefixes of the tags and attributes that hold no data of the program, except `LOG_PARTS`."""
LOG_PARTS = "sentry.message."


def scrub_client() -> None:
    """Make the current client mask what it sends. Repeating it changes nothing."""
    options = sentry_sdk.get_client().options
    if not isinstance(options.get("before_send"), _Scrubber):
        experiments = options.get("_experiments") or {}
        for name in CALLBACKS:
            options[name] = _Scrubber(options.get(name) or experiments.get(name))


@dataclass(frozen=True)
class _Scrubber:
    then: Callable[[Item, Item], Item | None] | None

    def __call__(self, item: Item, hint: Item) -> Item | None:
        jobs = list(dict.fromkeys((*hint.get(JOBS, ()), *running_jobs())))
        for frame in _frames(item):
            # Our frames hold encoded payloads, also those of other jobs.
            is_ours = str(frame.get("module")).partition(".")[0] == "taskmq"
            if is_ours or NO_VARIABLES in hint or _has_hook(jobs):
                frame.pop("vars", None)
        if jobs:
            _mask_item(item, jobs)
        return item if self.then is None else self.then(item, hint)


def _mask_item(item: Item, jobs: Sequence[MaskedJob]) -> None:
    for error in _values(item, "exception"):
        error["value"] = str(mask(error.get("value") or "", jobs, "error"))
    contexts = item.get("contexts") or {}
    for name in contexts.keys() - {"job", "trace"}:
        contexts[name] = mask(contexts[name], jobs)
    parts = (*_frames(item), *_values(item, "breadcrumbs"), *_values(item, "spans"))
    for part in (item, contexts.get("trace") or {}, *parts):
        for name in part.keys() & FREE_TEXT:
            part[name] = mask(part[name], jobs)
        for labels in (part.get("tags") or {}, part.get("attributes") or {}):
            for name in labels:
                if name.startswith(LOG_PARTS) or not name.startswith(GENERATED):
                    labels[name] = mask_named(name, labels[name], jobs)


def _has_hook(jobs: Sequence[MaskedJob]) -> bool:
    """A redaction hook has no field for local variables, so none are sent if there is one."""
    try:
        return any(job.redaction.has_hook for job in jobs)
    except Exception:  # it cannot be imported
        return True


def _frames(event: Item) -> Iterator[Item]:
    for each in (event, *_values(event, "exception"), *_values(event, "threads")):
        yield from (each.get("stacktrace") or {}).get("frames", ())


def _values(event: Item, name: str) -> list[Item]:
    found = event.get(name) or ()
    return list(found.get("values", ()) if isinstance(found, dict) else found)

"""When Celery's beat last sent each entry, for the schedules of an app that has become native."""

from __future__ import annotations

import dbm
import logging
import shelve
from collections.abc import Iterator

from celery._bridge.control.beat_state import stored_runs
from celery.beat.persistent import last_run_epoch
from taskmq import App

__all__ = ["last_runs"]

logger = logging.getLogger("taskmq.scheduler")


def last_runs(app: App, beat_file: str) -> dict[str, float]:
    """Epoch seconds by schedule name, from the schedule file and from the record that taskmq's
    ``celery beat`` keeps in the store. Raises `TransportError`."""
    stored = stored_runs(app.transport)
    in_file = list(_in_file(beat_file))
    found = {}
    for schedule in app.schedules:
        ending = f"/{schedule.name}/{schedule.task}"
        times = [at for name, at in stored.items() if name.endswith(ending)]
        call = (schedule.task, list(schedule.args), schedule.kwargs)
        # Celery names an entry without a name after its call.
        times += [
            at
            for name, sent, at in in_file
            if name == schedule.name or (name.startswith(f"{schedule.task}(") and sent == call)
        ]
        if times:
            found[schedule.name] = max(times)
    return found


def _in_file(path: str) -> Iterator[tuple[str, object, float]]:
    """The name, call and last run of each entry. Celery's beat unpickles this file too."""
    if dbm.whichdb(path) is None:
        return
    try:
        with shelve.open(path, flag="r") as file:  # noqa: S301  # see above
            entries = file.get("entries", {})
        for name, entry in entries.items():
            call = (entry.task, list(entry.args or ()), dict(entry.kwargs or {}))
            yield name, call, last_run_epoch(entry)
    except Exception as error:  # Unpickling can raise anything.
        logger.warning(
            "cannot read Celery's schedule file %s, so runs that were missed before now are not "
            "made up for: %r",
            path,
            error,
        )

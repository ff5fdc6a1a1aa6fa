"""Runs in a shop's worker: injects the faults that a test has put in the folder ``faults``.

A point is named ``operation:moment``:

    before, after           around the call of step, sleep, wait_for or run
    suspending              while a wait leaves the task
    called                  after the effect of a step without a transaction, before its record
    written                 after a step has inserted its row
    committing, committed   directly before and after the COMMIT of that row

The programs in ``guides`` name their own points.
"""

import asyncio
import functools
import inspect
import os
import signal
import time
from collections import Counter
from contextvars import ContextVar
from pathlib import Path

from tests.services.processes import descendants

from taskmq import Middleware, current_task
from taskmq.errors import JobSuspended, TransportUnavailable
from taskmq.steps.methods import StepMethods
from taskmq.tasks.batching import current_jobs

FAULTS = Path("faults")
HELD = Path("held")
"""Has a file for each job that has reached its fault."""
OUTAGE = Path("outage")
"""The test creates it once the store is unavailable."""
STEPS_BY_MODEL = {
    "Reservation": "reserve",
    "Invoice": "invoice",
    "Label": "print",
    "Shipment": "ship",
    "Message": "deliver",
}
KILL_AT_POINT = int(os.environ.get("KILL_AT_POINT", "0"))
"""The whole worker is killed at its n-th point directly before or after a COMMIT."""
POLL = 0.05

_visits = Counter()
_held_job = ContextVar("held_job", default=None)
"""For a job's own threads, which have no `current_task`."""


class InjectedError(Exception):
    pass


def reach(ctx, point, sleep=time.sleep, row_id=None):
    is_held = _inject(ctx, point, row_id)
    while is_held():
        sleep(POLL)


async def areach(ctx, point, row_id=None):
    is_held = _inject(ctx, point, row_id)
    while is_held():  # noqa: ASYNC110  # the context has no event for a shutdown
        await asyncio.sleep(POLL)


def _inject(ctx, point, row_id):
    """Inject the fault of this point, once. Returns a function that says if the job must wait."""
    if KILL_AT_POINT and ":commit" in point and _count_point() >= KILL_AT_POINT:
        _kill_worker()
    row_id = row_id or ctx.arguments[0][0]  # of the order or the mailing
    if point == "packed:suspending":
        Path("waiting", str(row_id)).touch()
    _visits[point, row_id] += 1
    planned = FAULTS / f"{point}-{row_id}-{_visits[point, row_id]}"
    try:
        fault = planned.read_text()
        for job in current_jobs(ctx):
            (HELD / job.id).write_text(str(row_id))
        _held_job.set(ctx)
        planned.unlink()
    except FileNotFoundError:
        fault = None
    if fault == "retry":
        raise InjectedError(point)
    if fault == "child_kill":
        os.kill(os.getpid(), signal.SIGKILL)
    if fault == "outage":
        return lambda: not OUTAGE.exists()
    return lambda: fault == "kill" or (fault == "deploy" and not ctx.is_stopping)


class OutageObserver(Middleware):
    """Removes a job from `HELD` when a store call fails in it, or when it ends in the outage."""

    def __init__(self):
        initialize = TransportUnavailable.__init__

        def observed(error, *args, **kwargs):
            initialize(error, *args, **kwargs)
            self._remove(current_task(None) or _held_job.get())

        TransportUnavailable.__init__ = observed

    def after_run(self, run, state):
        self._remove(run.context)

    def _remove(self, ctx):
        if ctx is not None and OUTAGE.exists():
            (HELD / ctx.id).unlink(missing_ok=True)


def _count_point():
    with Path(f"points-{os.getsid(0)}").open("ab", buffering=0) as file:
        file.write(b".")
        return file.tell()


def _kill_worker():
    others = [pid for pid in descendants(os.getsid(0)) if pid != os.getpid()]
    for pid in [*others, os.getpid()]:
        try:
            os.kill(pid, signal.SIGKILL)
        except ProcessLookupError:
            continue


class Transaction:
    """The points of the rows that one database connection inserts."""

    def __init__(self, sleep=time.sleep):
        self._sleep = sleep
        self._steps = []

    def inserted(self, row):
        if step := STEPS_BY_MODEL.get(type(row).__name__):
            self._steps.append((current_task(), step))
            reach(current_task(), f"{step}:written", self._sleep)

    def commit(self, send_commit):
        steps, self._steps = self._steps, []
        for ctx, step in steps:
            reach(ctx, f"{step}:committing", self._sleep)
        send_commit()
        for ctx, step in steps:
            reach(ctx, f"{step}:committed", self._sleep)

    def rolled_back(self):
        self._steps = []


def patch_step_methods():
    for name in ("step", "sleep", "wait_for", "run"):
        async_name = "await_for" if name == "wait_for" else f"a{name}"
        setattr(StepMethods, name, _with_points(getattr(StepMethods, name)))
        setattr(StepMethods, async_name, _with_points(getattr(StepMethods, async_name)))


def _with_points(method):
    def operation(ctx, name, *args, **kwargs):
        reach(ctx, f"{name}:before")
        try:
            value = method(ctx, name, *_with_called_point(ctx, name, args), **kwargs)
        except JobSuspended:
            reach(ctx, f"{name}:suspending")
            raise
        reach(ctx, f"{name}:after")
        return value

    async def async_operation(ctx, name, *args, **kwargs):
        await areach(ctx, f"{name}:before")
        try:
            value = await method(ctx, name, *_with_called_point(ctx, name, args), **kwargs)
        except JobSuspended:
            await areach(ctx, f"{name}:suspending")
            raise
        await areach(ctx, f"{name}:after")
        return value

    return async_operation if inspect.iscoroutinefunction(method) else operation


def _with_called_point(ctx, name, args):
    if name not in ("charge", "revenue"):
        return args
    function, *others = args

    @functools.wraps(function)
    def step(*args):
        value = function(*args)
        reach(ctx, f"{name}:called")
        return value

    return step, *others

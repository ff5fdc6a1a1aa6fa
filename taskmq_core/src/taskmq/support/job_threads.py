"""The threads in which async jobs run the application's blocking code. See ADR 47."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import ParamSpec, TypeVar

from .shared_threads import JOB_THREADS, current_borrower
from .thread_resources import current_resources
from .to_thread import await_call

__all__ = ["in_job_thread"]

P = ParamSpec("P")
R = TypeVar("R")


async def in_job_thread(function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    """Await ``function`` in a job thread, with a copy of the caller's context variables.

    Calls of one job run in parallel. While the job has a transaction open in a thread, they run
    there instead, one at a time. A call that has started is not stopped by a cancellation.
    """
    return await await_call(_submit, partial(function, *args, **kwargs))


def _submit(call: Callable[[], R]) -> Future[R]:
    job = current_borrower.get()
    if job is not None and job.running and (caller := current_resources().waiting_caller()):
        return caller.submit(call)  # the job's own thread waits for this coroutine
    return JOB_THREADS.submit(call, job)

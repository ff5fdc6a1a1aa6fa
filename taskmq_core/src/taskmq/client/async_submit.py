"""Submit one job from a coroutine, on its own loop if nothing in the submit can block."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Protocol, TypeVar

from taskmq.base.introspection.overrides import are_loop_safe
from taskmq.base.threads.group_commit import MAX_REQUEST_BYTES
from taskmq.call import Call
from taskmq.errors import TransportUnavailable
from taskmq.jobs.active_job import without_retries
from taskmq.jobs.envelope import Sealed
from taskmq.tasks.routing import Router
from taskmq.transport import Enqueued
from taskmq.transport.to_thread import in_thread

from .enqueue import store_jobs, submitted_event
from .results.result import Result

if TYPE_CHECKING:
    from .loop_sessions import LoopSession
    from .runtime import Runtime

__all__ = ["runs_blocking_code", "submit_on_loop"]

R = TypeVar("R")


class ToThread(Protocol):
    def __call__(self, function: Callable[[], R], /) -> Awaitable[R]: ...


def runs_blocking_code(runtime: Runtime, router: Router | None) -> bool:
    """Whether a submit runs code that may block, such as the program's. ``router`` is the
    task's own."""
    emitter = runtime.emitter
    return (
        runtime.offload is not None
        or runtime.middleware.submits_may_block
        or (emitter.active and not are_loop_safe(*(sink.handle for sink in emitter.sinks)))
        or (runtime.routing.active and runtime.routing.calls_functions(router))
        or not are_loop_safe(runtime.app.submit, runtime.app.submit_many, runtime.before_submit)
    )


async def submit_on_loop(
    runtime: Runtime, session: LoopSession, call: Call[R], to_thread: ToThread = in_thread
) -> Result[R]:
    """`App.submit`, unless it `runs_blocking_code`. Whatever the loop cannot store goes on in a
    thread, where `store_jobs` applies the rules for outages, conflicts and full queues."""
    is_wrapped = runtime.middleware.wraps_submits
    (call,) = calls = runtime.before_submit((call,))
    now, has_new_id = runtime.clock.now(), not (call.id or call.with_.id)
    try:
        codec = call.with_.codec or call.task.policy.codec
        ready = runtime.envelope_builder.without_io(call, now)
        if (
            ready is None
            or not has_new_id
            or call.with_.after
            or runtime.codecs.calls_custom_code(codec, call.args, call.kwargs)
        ):
            (stored,) = await to_thread(
                lambda: store_jobs(runtime, (runtime.seal(call, now),), now, None)
            )
        else:
            stored = await _store(runtime, session, runtime.seal(ready, now), to_thread)
    except BaseException as error:
        if is_wrapped:
            runtime.middleware.on_submit_error(calls, error)
        raise
    if is_wrapped:
        runtime.middleware.after_submit(calls, (stored.job_id,))
    return Result(runtime.app, stored.job_id, call.task, stored.created)


async def _store(
    runtime: Runtime, session: LoopSession, job: Sealed, to_thread: ToThread
) -> Enqueued:
    answer = None
    spool = runtime.spool
    may_join = len(job.data) <= MAX_REQUEST_BYTES and (spool is None or spool.is_idle)
    if may_join and (writes := session.writes_for(job)) is not None:
        future = writes.request(job, partial(_finish_without_caller, runtime))
        try:
            answer = await future
        except BaseException:
            if future.done() and not future.cancelled():  # it was cancelled after the answer
                _finish_without_caller(runtime, job, future.result())
            raise
    if not isinstance(answer, Enqueued):
        return await to_thread(partial(_finish, runtime, job, answer))
    if runtime.emitter.active:
        runtime.emitter.emit(submitted_event(job, answer, job.envelope.enqueued_at, runtime))
    return answer


def _finish(runtime: Runtime, job: Sealed, failure: Exception | None) -> Enqueued:
    """The blocking rest of a submit. The id is new, so only the loop's attempt can have used it."""
    if failure is not None and not isinstance(failure, TransportUnavailable):
        raise failure
    now = job.envelope.enqueued_at
    (stored,) = store_jobs(runtime, (job,), now, None, failure=failure, has_new_ids=True)
    return Enqueued(stored.job_id, stored.created or stored.job_id == job.envelope.id)


def _finish_without_caller(
    runtime: Runtime, job: Sealed, answer: Enqueued | Exception | None
) -> None:
    """A cancellation does not stop a submit that has begun: its caller may have written the data
    that needs the job. The wait for a thread is limited, so that an outage leaves no backlog."""
    from taskmq.base.threads.store_threads import STORE_THREADS  # sync programs do not need it

    if isinstance(answer, Enqueued):
        return
    latest_start = time.monotonic() + runtime.config.publish_timeout

    @without_retries()
    def finish() -> None:
        if time.monotonic() < latest_start:
            _finish(runtime, job, answer)

    with suppress(RuntimeError):  # no thread can be started
        STORE_THREADS.submit(finish)

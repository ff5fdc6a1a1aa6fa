"""Celery's and other common names, and what to write instead, for error messages."""

from __future__ import annotations

import functools
import traceback
from collections.abc import Callable, Iterable
from typing import Any, Literal, TypeVar, cast

from .validation import nearest

__all__ = [
    "WORDS",
    "advice",
    "advice_for_retry_call",
    "explain_attributes",
    "explain_keywords",
    "suggestion",
]

Place = Literal[
    "app", "call", "command", "context", "flag", "inspection", "keyword", "module", "option",
    "pool", "result", "setting", "task", "workflow",
]  # fmt: skip
F = TypeVar("F", bound=Callable[..., Any])
C = TypeVar("C", bound=type)

ATTEMPTS = "retry=Retry(max_attempts=N) on the task, where N counts the first run"
CALLS = "task.call(...), or task.partial(...) in a chain"
CHAINS = "chain, group and chord from taskmq.workflow"
RETRY = "raise current_task().retry(delay=..., error=...)"

WORDS: dict[Place, dict[str, str]] = {
    "option": {  # of the decorator, and of a call
        "acks_late": 'ack="on_success", which is the default',
        "args": "the arguments themselves: task.submit(1, 2)",
        "autoretry_for": "retry=Retry(retry_on=(...)) on the task",
        "countdown": 'eta=, such as task.submit(..., eta="30s")',
        "default_retry_delay": 'retry=Retry(backoff="fixed", base=...) on the task',
        "dont_autoretry_for": "retry=Retry(give_up_on=(...)) on the task",
        "exchange": "queue=",
        "ignore_result": "store_result=False",
        "kwargs": "the arguments themselves: task.submit(name=1)",
        "link": "chain(...) from taskmq.workflow",
        "link_error": 'on_failure= on the task, or a workflow node with run_if="failed"',
        "max_retries": ATTEMPTS,
        "reject_on_worker_lost": "redeliver_on_crash= on the task",
        "retry_backoff": 'retry=Retry(backoff="exp", base=...) on the task',
        "retry_backoff_max": "retry=Retry(max_delay=...) on the task",
        "retry_jitter": "retry=Retry(jitter=...) on the task",
        "retry_kwargs": ATTEMPTS,
        "routing_key": "queue=",
        "soft_time_limit": "timeout=",
        "task_id": "task.call(...).options(id=...)",
        "time_limit": "hard_timeout=",
        "track_started": "no option: a started job is always RUNNING",
    },
    "keyword": {  # of App(), Retry(), ctx.retry() and result.get()
        "autoretry_for": "Retry(retry_on=(...))",
        "backend": "Config(transport=URL), whose store keeps the results too",
        "broker": "App(Config(transport=URL))",
        "countdown": "ctx.retry(delay=...)",
        "disable_sync_subtasks": "ctx.run(...) to wait inside a task",
        "eta": "ctx.retry(delay=...)",
        "exc": "ctx.retry(error=...)",
        "interval": "no argument: the store wakes the caller",
        "max_retries": ATTEMPTS,
        "retry_backoff": 'Retry(backoff="exp", base=...)',
        "retry_backoff_max": "Retry(max_delay=...)",
    },
    "task": {
        "AsyncResult": "app.result(job_id)",
        "apply": "task(...) to run it here, or Config(eager=True)",
        "apply_async": "task.submit(*args, eta=..., queue=...)",
        "delay_on_commit": "task.submit(..., connection=...); in Django, delay does this",
        "map": "task.submit_many(...), or group(...) from taskmq.workflow",
        "max_retries": "task.policy.retry.max_attempts, which counts the first run",
        "retry()": RETRY,
        "s": CALLS,
        "si": "task.call(...)",
        "starmap": "task.submit_many(...), or group(...) from taskmq.workflow",
        "subtask": CALLS,
        "update_state": "current_task().progress(state, meta)",
    },
    "call": {
        "apply_async": "call.submit()",
        "delay": "call.submit()",
        "link": CHAINS,
        "set": "call.options(...)",
    },
    "workflow": {"apply_async": "submit()", "delay": "submit()"},
    "result": {
        "result": "result.get()",
        "status": "result.state",
        "task_id": "result.id",
        "traceback": "the traceback of the RemoteError that result.get() raises",
    },
    "context": {
        "args": "ctx.arguments",
        "delivery_info": "ctx.queue",
        "hostname": "ctx.worker",
        "kwargs": "ctx.arguments",
        "retries": "ctx.attempt, which starts at 1",
        "update_state": "ctx.progress(state, meta)",
    },
    "app": {
        "AsyncResult": "app.result(job_id)",
        "add_periodic_task": "app.schedule(every(...))",
        "autodiscover_tasks": "app.discover(package), or App(include=[...])",
        "conf": "App(Config(...)) to set the settings, and app.config to read them",
        "config_from_object": "App(Config(...))",
        "control": "app.revoke(), app.pause(), app.purge() or app.workers()",
        "send_task": "app.call(name, *args).submit()",
        "signature": "app.call(name, *args)",
        "worker_main": "Worker(app).run() from taskmq.worker",
    },
    "module": {
        "AsyncResult": "app.result(job_id)",
        "Celery": "App",
        "chain": CHAINS,
        "chord": CHAINS,
        "group": CHAINS,
        "shared_task": "@task",
        "signature": CALLS,
    },
    "setting": {
        "backend": "transport, whose store keeps the results too",
        "beat_schedule": "app.schedule(...)",
        "broker": "transport",
        "broker_url": "transport",
        "imports": "App(include=[...])",
        "result_backend": "transport, whose store keeps the results too",
        "result_expires": "result_ttl",
        "task_acks_late": 'ack="on_success" on the task, which is the default',
        "task_always_eager": "eager",
        "task_default_queue": "default_queue",
        "task_eager_propagates": "eager_propagates",
        "task_ignore_result": "store_results=False",
        "task_queues": "queues",
        "task_routes": "App(router=...)",
        "task_serializer": "serializer",
        "task_soft_time_limit": "task_timeout",
        "task_time_limit": "task_hard_timeout",
        "visibility_timeout": "lease",
        "worker_concurrency": "concurrency",
        "worker_max_memory_per_child": "max_memory_per_child",
        "worker_max_tasks_per_child": "max_jobs_per_child",
        "worker_pool": "pool",
        "worker_prefetch_multiplier": "prefetch, a number of jobs for the whole worker",
    },
    "pool": {"prefork": "processes"},
    "flag": {
        "--beat": "no flag: every worker runs the scheduler",
        "--broker": "--transport",
        "--countdown": "--eta",
        "--hostname": "--name",
        "--loglevel": "--log-level",
        "--max-tasks-per-child": "--max-jobs-per-child",
        "--prefetch-multiplier": "the setting prefetch",
        "--soft-time-limit": "the setting task_timeout",
        "--task-events": "--events stdout",
        "--time-limit": "the setting task_hard_timeout",
        "-B": "no flag: every worker runs the scheduler",
        "-E": "--events stdout",
        "-O": "no flag: long jobs are not prefetched",
        "-b": "--transport",
        "-f": "--logfile",
        "-l": "--log-level",
    },
    "inspection": {  # in place of the job id of `taskmq inspect`
        "active": "taskmq jobs --state running",
        "active_queues": "taskmq status",
        "ping": "taskmq ping",
        "reserved": "taskmq jobs --state ready",
        "revoked": "taskmq revoked",
        "scheduled": "taskmq jobs --state delayed",
        "stats": "taskmq status, or taskmq stats",
    },
    "command": {
        "control": "taskmq pause, resume or revoke",
        "events": "taskmq web, or taskmq worker --events stdout",
        "flower": "taskmq web",
        "multi": "one taskmq worker for each service of a process manager",
        "report": "taskmq status",
        "result": "taskmq inspect JOB_ID",
    },
}
"""By the place in which a name is written."""

SUBMITS = ("defer", "enqueue", "kiq", "send")
OTHER_WORDS: dict[Place, dict[str, str]] = {
    "option": {
        "attempts": ATTEMPTS,
        "backoff": "retry=Retry(backoff=...) on the task",
        "delay": 'eta=, such as task.options(eta="30s").delay(...)',
        "give_up_on": "retry=Retry(give_up_on=...) on the task",
        "max_attempts": ATTEMPTS,
        "retries": ATTEMPTS,
        "retry_on": "retry=Retry(retry_on=...) on the task",
    },
    "keyword": {"attempts": ATTEMPTS, "retries": ATTEMPTS},
    "task": {
        **dict.fromkeys(SUBMITS, "task.delay(...)"),
        "send_with_options": "task.options(...).delay(...)",
    },
    "call": dict.fromkeys(SUBMITS, "call.submit(), or task.options(...).delay(...)"),
    "workflow": dict.fromkeys(SUBMITS, "submit()"),
    "result": {"abort": "result.revoke()", "cancel": "result.revoke()"},
    "app": dict.fromkeys(SUBMITS, "task.delay(...), or app.call(name, ...).submit()"),
}
"""The names that other libraries have, or that a new user tries."""


def advice(place: Place, name: str) -> str:
    """The end of an error message about a name that taskmq lacks; empty for an unknown one."""
    known = name.lower().removeprefix("celery_") if place == "setting" else name
    if other := OTHER_WORDS.get(place, {}).get(name):
        return f"; use {other}"
    instead = WORDS[place].get(known)
    return "" if instead is None else f"; {name} is Celery's name: use {instead}"


def advice_for_retry_call(error: TypeError) -> str:
    """`advice` if the error may come from ``self.retry()``, which calls the task's option."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    is_option = any(error.args == (f"{n!r} object is not callable",) for n in ("NoneType", "Retry"))
    is_retry = is_option and frames and "retry" in frames[-1].f_code.co_names
    return advice("task", "retry()") if is_retry else ""


def suggestion(place: Place, name: str, known: Iterable[str]) -> str:
    """`advice`, or else the nearest of the ``known`` names."""
    return advice(place, name) or nearest(name, known)


def explain_keywords(function: F) -> F:
    """Add `advice` to the ``TypeError`` for a keyword argument that only Celery has."""

    @functools.wraps(function)
    def checked(*args: Any, **kwargs: Any) -> Any:
        for name in kwargs:
            if advice("keyword", name):
                unexpected = f"got an unexpected keyword argument {name!r}"
                raise TypeError(f"{function.__qualname__}() {unexpected}{advice('keyword', name)}")
        return function(*args, **kwargs)

    return cast("F", checked)


def explain_attributes(
    place: Place, find: Callable[[Any, str], Callable[[], object] | None] | None = None
) -> Callable[[C], C]:
    """Add `advice` to the ``AttributeError`` for an attribute that only Celery has. ``find``
    is asked first, and can return a function that reads the attribute.

    The method is set at run time, so that type checkers still report unknown attributes.
    """

    def decorate(kind: C) -> C:
        def missing(instance: object, name: str) -> object:
            if find is not None and (read := find(instance, name)) is not None:
                return read()
            mro = type(instance).__mro__
            for base in mro[mro.index(kind) + 1 :]:  # a mixin may forward attributes
                if (forward := vars(base).get("__getattr__")) is not None:
                    return forward(instance, name)
            if hint := advice(place, name):
                owner = type(instance).__name__
                raise AttributeError(f"{owner!r} object has no attribute {name!r}{hint}")
            return object.__getattribute__(instance, name)  # raises a property's own error

        setattr(kind, "__getattr__", missing)  # noqa: B010  # mypy forbids the plain assignment
        return kind

    return decorate

"""Remote control commands. Applications can register more.

>>> @control_command(args=[("n", int)], signature="[N=1]")
... def grow_by(state, n=1):
...     state.consumer.controller.resize(n)
...     return ok(f"{n} more")

Commands run on the worker's hub, if it has one. They get ``state.app``, ``state.hostname`` and
``state.consumer``, whose ``controller`` is the worker. The return value or exception becomes the
reply.
"""

from __future__ import annotations

import datetime
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from io import StringIO
from typing import Any, NamedTuple, TypeVar

from celery import states
from celery._bridge.control import revocation
from celery._bridge.control.revocation import revoke_stamped, revoked_ids
from celery._bridge.execution.dropped_tasks import report_unknown_revoked
from celery._bridge.results.records import records_of
from celery.app.control import termination
from celery.exceptions import WorkerShutdown
from celery.platforms import EX_OK
from celery.utils import debug
from celery.utils.functional import maybe_list
from celery.utils.log import get_logger
from celery.utils.saferepr import saferepr
from celery.utils.serialization import jsonify, strtobool
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq_celery.configuration.switches import is_on
from taskmq_celery.configuration.worker_rates import has_fleet_rate, set_worker_rate
from taskmq_celery.execution.rate_limits import rate_for
from taskmq_celery.message import REVOKED_HEADER

from . import state as worker_state
from .request import Request
from .strategy import TIMER_PRIORITY, active_request, request_of
from .task_reporting import announce_unheld

__all__ = ("Panel",)

logger = get_logger(__name__)

DEFAULT_TIMEOUT = 1.0
DEFAULT_TASK_INFO_ITEMS: Sequence[str] = ("exchange", "routing_key", "rate_limit")

NO_EVENTS = "events are unavailable: this worker's broker does not support them"

F = TypeVar("F", bound=Callable[..., Any])


class controller_info_t(NamedTuple):  # noqa: N801  # Celery's name
    """A command's metadata."""

    alias: str | None
    type: str
    visible: bool
    default_timeout: float
    help: str | None
    signature: str | None
    args: Sequence[tuple[str, Any]] | None
    variadic: str | None


def ok(value: Any) -> dict[str, Any]:
    """A success reply."""
    return {"ok": value}


def nok(value: Any) -> dict[str, Any]:
    """An error reply."""
    return {"error": value}


class Panel(dict[str, Any]):
    """Commands by name."""

    data: dict[str, Callable[..., Any]] = {}  # noqa: RUF012  # shared by all workers
    meta: dict[str, controller_info_t] = {}  # noqa: RUF012

    @classmethod
    def register(cls, *args: Any, **kwargs: Any) -> Any:
        """Register a command. Use as a decorator, with or without arguments."""
        if args:
            return cls._register(**kwargs)(*args)
        return cls._register(**kwargs)

    @classmethod
    def _register(
        cls,
        name: str | None = None,
        alias: str | None = None,
        type: str = "control",
        visible: bool = True,
        default_timeout: float = DEFAULT_TIMEOUT,
        help: str | None = None,
        signature: str | None = None,
        args: Sequence[tuple[str, Any]] | None = None,
        variadic: str | None = None,
    ) -> Callable[[F], F]:
        def add(function: F) -> F:
            control_name = name or function.__name__
            text = help or (function.__doc__ or "").strip().split("\n")[0]
            cls.data[control_name] = function
            cls.meta[control_name] = controller_info_t(
                alias, type, visible, default_timeout, text, signature, args, variadic
            )
            if alias:
                cls.data[alias] = function
            return function

        return add


def control_command(**kwargs: Any) -> Callable[[F], F]:
    """Register a command that changes something in a worker."""
    return Panel._register(type="control", **kwargs)


def inspect_command(**kwargs: Any) -> Callable[[F], F]:
    """Register a command that reports a worker's state."""
    return Panel._register(type="inspect", **kwargs)


# -- inspecting tasks ----------------------------------------------------------------------------


@inspect_command(alias="dump_active")
def active(state: Any, safe: bool = False, **_: Any) -> list[dict[str, Any]]:
    """The running tasks."""
    app_requests = [
        each.info(safe=safe) for each in worker_state.added_to(worker_state.active_requests)
    ]
    return app_requests + [_active_info(state, each, safe) for each in _inspection(state).active()]


@inspect_command(alias="dump_reserved")
def reserved(state: Any, safe: bool = False, **_: Any) -> list[dict[str, Any]]:
    """The tasks that the worker holds and has not started."""
    waiting = set(worker_state.added_to(worker_state.reserved_requests)) - set(
        worker_state.added_to(worker_state.active_requests)
    )
    app_requests = [each.info(safe=safe) for each in waiting]
    return app_requests + [_info(state, job, safe) for job in _inspection(state).reserved()]


@inspect_command(alias="dump_schedule")
def scheduled(state: Any, safe: bool = False, **_: Any) -> list[dict[str, Any]]:
    """This worker's tasks whose ETA is in the future."""
    timed = [(each.eta, each.info(safe=safe)) for each in _in_timer(state.consumer)]
    timed += [(job.eta, _info(state, job, safe)) for job in _inspection(state).scheduled()]
    return [
        {"eta": _iso(eta), "priority": TIMER_PRIORITY, "request": details} for eta, details in timed
    ]


def _in_timer(consumer: Any) -> list[Any]:
    """The requests that the application has scheduled on the consumer's timer."""
    timer = consumer.timer
    if timer is None:
        return []
    arguments = [each.entry.args for each in timer.queue]
    return [args[0] for args in arguments if args and isinstance(args[0], Request)]


@inspect_command(variadic="ids", signature="[id1 [id2 [... [idN]]]]")
def query_task(state: Any, ids: Any, **_: Any) -> dict[str, tuple[str, dict[str, Any]]]:
    """The state and details of the tasks with these ids."""
    wanted = list(maybe_list(ids) or ())
    inspection = _inspection(state)
    app_requests = [
        *(("scheduled", each) for each in list(worker_state.scheduled_requests)),
        *(("reserved", each) for each in worker_state.added_to(worker_state.reserved_requests)),
        *(("active", each) for each in worker_state.added_to(worker_state.active_requests)),
    ]
    found = {job.id: ("scheduled", _info(state, job)) for job in inspection.scheduled_among(wanted)}
    found.update({job.id: ("reserved", _info(state, job)) for job in inspection.reserved()})
    found.update(
        {each.job.id: ("active", _active_info(state, each)) for each in inspection.active()}
    )
    found.update({each.id: (where, each.info()) for where, each in app_requests})
    return {task_id: found[task_id] for task_id in wanted if task_id in found}


@inspect_command(alias="dump_revoked")
def revoked(state: Any, **_: Any) -> list[str]:
    """The ids of revoked tasks."""
    return list(dict.fromkeys([*worker_state.revoked, *revoked_ids(state.app)]))


@inspect_command(
    alias="dump_tasks", variadic="taskinfoitems", signature="[attr1 [attr2 [... [attrN]]]]"
)
def registered(
    state: Any, taskinfoitems: Iterable[str] | None = None, builtins: bool = False, **_: Any
) -> list[str]:
    """The names of the registered tasks, each with the requested attributes."""
    tasks = state.app.tasks
    wanted = taskinfoitems or DEFAULT_TASK_INFO_ITEMS
    shown = [item for item in wanted if not item.startswith("_")]  # never expose private ones

    def described(name: str) -> str:
        values = {item: getattr(tasks[name], item, None) for item in shown}
        text = " ".join(f"{item}={value}" for item, value in values.items() if value is not None)
        return f"{name} [{text}]" if text else name

    return [described(name) for name in sorted(tasks) if builtins or not name.startswith("celery.")]


class _EmptyInspection:
    """The inspection of a worker without a running engine: every list is empty."""

    def active(self) -> list[Any]:
        return []

    reserved = scheduled = throttled_queues = active

    def scheduled_among(self, ids: Sequence[str]) -> list[Any]:
        return []


def _inspection(state: Any) -> Any:
    controller = state.consumer.controller
    if not getattr(controller, "runs", False):
        return _EmptyInspection()
    controller.inspection.sync()
    return controller.inspection


def _held_jobs(state: Any) -> list[Any]:
    """The worker's reserved and running jobs."""
    inspection = _inspection(state)
    return [*inspection.reserved(), *(each.job for each in inspection.active())]


def _info(state: Any, job: Any, safe: bool | None = False) -> dict[str, Any]:
    return _request(state, job).info(safe=bool(safe))  # type: ignore[no-any-return]  # a custom request class


def _active_info(state: Any, running: Any, safe: bool | None = False) -> dict[str, Any]:
    request = active_request(state.app, state.consumer.hostname, running)
    return request.info(safe=bool(safe))  # type: ignore[no-any-return]  # a custom request class


def _request(state: Any, job: Any) -> Any:
    return request_of(state.app, state.consumer.hostname, job, state.app.tasks.get(job.name))


def _iso(at: Any) -> str | None:
    """Format a datetime or epoch seconds (as UTC) in ISO 8601."""
    if at is None:
        return None
    if isinstance(at, datetime.datetime):
        return at.isoformat()
    return datetime.datetime.fromtimestamp(at, datetime.timezone.utc).isoformat()


# -- inspecting the worker -----------------------------------------------------------------------


@inspect_command(default_timeout=0.2)
def ping(state: Any, **_: Any) -> dict[str, Any]:
    """Check that the worker responds."""
    return ok("pong")


@inspect_command()
def report(state: Any, **_: Any) -> dict[str, Any]:
    """Versions and settings, as text."""
    return ok(state.app.bugreport())


@inspect_command(
    alias="dump_conf",
    signature="[include_defaults=False]",
    args=[("with_defaults", strtobool)],
)
def conf(state: Any, with_defaults: bool = False, **_: Any) -> dict[str, Any]:
    """The settings; passwords and keys are masked."""
    settings = state.app.conf
    always = {"include": settings.include, "deprecated_settings": None}
    table = {**always, **settings.table(with_defaults=with_defaults)}
    return jsonify(table, unknown_type_filter=saferepr)  # type: ignore[no-any-return]  # a dict


@inspect_command()
def stats(state: Any, taskmq: bool = False, **_: Any) -> dict[str, Any]:
    """Statistics of the process, its pool and its broker."""
    details: dict[str, Any] = state.consumer.controller.stats()
    if taskmq:  # The dashboard asks for more. Real Celery ignores the argument.
        return {**details, "taskmq_throttled": _inspection(state).throttled_queues()}
    return details


@inspect_command()
def clock(state: Any, **_: Any) -> dict[str, Any]:
    """The logical clock."""
    return {"clock": state.app.clock.value}


@inspect_command()
def active_queues(state: Any, **_: Any) -> list[dict[str, Any]]:
    """The queues that the worker takes jobs from."""
    consumer = state.consumer.task_consumer
    queues = consumer.queues if consumer else []
    return [dict(queue.as_dict(recurse=True)) for queue in queues]


@inspect_command(visible=False)
def hello(state: Any, from_node: str, revoked: Any = None, **_: Any) -> dict[str, Any] | None:
    """Merge another worker's revoked ids, and reply with this worker's."""
    if from_node == state.hostname:
        return None
    worker_state.merge_revoked(revoked)
    worker_state.revoked.purge()
    return {"revoked": list(worker_state.revoked), "clock": state.app.clock.forward()}


@inspect_command()
def memsample(state: Any, **_: Any) -> Any:
    """Record the current memory use; ``None`` without psutil."""
    return debug.sample_mem()


@inspect_command(args=[("samples", int)], signature="[n_samples=10]")
def memdump(state: Any, samples: int = 10, **_: Any) -> str:
    """The samples that `memsample` has recorded."""
    out = StringIO()
    debug.memdump(samples, file=out)
    return out.getvalue()


@inspect_command(
    default_timeout=60.0,
    signature="[object_type=Request] [num=200 [max_depth=10]]",
    args=[("type", str), ("num", int), ("max_depth", int)],
)
def objgraph(
    state: Any, num: int = 200, max_depth: int = 10, type: str = "Request", **_: Any
) -> dict[str, Any]:
    """Draw the references to objects of a type into a temporary file. Needs the objgraph
    package."""
    import objgraph as library  # optional dependency

    sample = library.by_type(type)[:num]
    with tempfile.NamedTemporaryFile(suffix=".png", delete=False) as picture:
        library.show_backrefs(
            sample, filename=picture.name, max_depth=max_depth, highlight=sample.__contains__
        )
    return {"filename": picture.name}


# -- controlling tasks ---------------------------------------------------------------------------


@control_command(variadic="task_id", signature="[id1 [id2 [... [idN]]]]")
def revoke(
    state: Any, task_id: Any, terminate: bool = False, signal: Any = None, **_: Any
) -> dict[str, Any]:
    """Revoke tasks. With ``terminate``, also stop running ones."""
    ids = set(map(str, maybe_list(task_id) or ()))
    options = termination(terminate, signal)
    for each in ids:
        worker_state.revoked.add(each)
    job_ids = ids | _job_ids(state, ids)
    if _is_local(state):
        records = filter(None, records_of(state.app, list(job_ids)))
        job_ids = {record.id for record in filter(_belongs_to_worker(state), records)}
    if job_ids:
        revocation.revoke(state.app, list(job_ids), **options)
    report_unknown_revoked(state.app, list(ids))
    if not terminate:
        _mark_running(state, ids)
    announce_unheld(state.app, state.hostname)
    if terminate:
        return ok(f"terminate: {_terminate_requests(state, ids, signal)}")
    return ok(f"tasks {ids} flagged as revoked")


def _mark_running(state: Any, task_ids: set[str]) -> None:
    """Store ``REVOKED`` for the tasks that run here, which may watch their own state for it."""
    if not _has_engine(state):
        return
    app = state.app
    for job in [each.job for each in _inspection(state).active() if each.job.id in task_ids]:
        if not getattr(app.backend, "written_by_worker", False):
            return
        if follows_5_6(app.conf, Choice.REVOKING_RUNNING_TASKS):
            try:
                if app.backend.get_state(job.id) not in states.READY_STATES:
                    app.backend.mark_as_revoked(job.id, "revoked")
            except Exception:
                logger.exception("Cannot mark task %s as revoked", job.id)


def _is_local(state: Any) -> bool:
    """Whether the current revocation is for this worker alone, and not for the store."""
    is_directed = getattr(state, "is_directed", False) is True
    return is_directed or not is_on(state.app.conf, "taskmq_store_revocations")


def _belongs_to_worker(state: Any) -> Callable[[Any], bool]:
    """A predicate for the jobs that this worker holds or lists as scheduled."""
    held = _held_jobs(state)
    job_ids, now = {job.delivery.job_id for job in held}, time.time()
    if not is_on(state.app.conf, "taskmq_store_revocations"):  # it refuses the others when due
        return lambda record: record.id in job_ids
    return lambda record: record.id in job_ids or record.visible_at > now


def _has_engine(state: Any) -> bool:
    controller = getattr(getattr(state, "consumer", None), "controller", None)
    return getattr(controller, "runs", False) is True


def _job_ids(state: Any, task_ids: set[Any]) -> set[str]:
    """The jobs that this worker holds for these tasks: their ids may differ from the tasks'.

    One that has arrived revoked is left out, or its revocation would be announced twice.
    """
    if not _has_engine(state):
        return set()
    held = [job for job in _held_jobs(state) if not job.headers.get(REVOKED_HEADER)]
    return {job.delivery.job_id for job in held if job.id in task_ids}


def _terminate_requests(state: Any, ids: set[Any], signal: Any) -> str:
    """Terminate the application's own requests, and list the ``ids`` that are running here."""
    app_requests = [worker_state.requests[each] for each in ids if each in worker_state.requests]
    for request in app_requests:
        request.terminate(state.consumer.pool, signal=signal)
    known = {each.id for each in app_requests}
    known |= ids & {each.job.id for each in _inspection(state).active()}
    return ", ".join(sorted(known)) or "tasks unknown"


@control_command(variadic="headers", signature="[key1=value1 [key2=value2 [... [keyN=valueN]]]]")
def revoke_by_stamped_headers(
    state: Any, headers: Any, terminate: bool = False, signal: Any = None, **_: Any
) -> dict[str, Any]:
    """Revoke the unfinished tasks that carry one of these stamps."""
    if not isinstance(headers, Mapping):  # from a command line
        headers = dict(each.split("=", 1) for each in maybe_list(headers) or ())
    for name, values in headers.items():
        known = maybe_list(worker_state.revoked_stamps.get(name)) or []
        added = [value for value in maybe_list(values) or [values] if value not in known]
        worker_state.revoked_stamps[name] = [*known, *added]
    only = _belongs_to_worker(state) if _is_local(state) else None
    for each in revoke_stamped(state.app, headers, only=only, **termination(terminate, signal)):
        worker_state.revoked.add(each)
    announce_unheld(state.app, state.hostname)
    details = "revoked" if terminate else "flagged as revoked, but not terminated"
    return ok(f"headers {headers} {details}")


@control_command(
    variadic="task_id", args=[("signal", str)], signature="<signal> [id1 [id2 [... [idN]]]]"
)
def terminate(state: Any, signal: str, task_id: Any, **_: Any) -> dict[str, Any]:
    """Revoke tasks, and stop them if they are running."""
    return revoke(state, task_id, terminate=True, signal=signal)


@control_command(
    args=[("task_name", str), ("rate_limit", str)],
    signature="<task_name> <rate_limit (e.g., 5/s | 5/m | 5/h)>",
)
def rate_limit(state: Any, task_name: str, rate_limit: Any, **_: Any) -> dict[str, Any]:
    """Set a task's rate limit in this worker."""
    try:
        rate_for(rate_limit)
    except ValueError as error:
        return nok(f"Invalid rate limit string: {error!r}")
    if task_name not in state.app.tasks:
        return nok("unknown task")
    if has_fleet_rate(state.app.tasks[task_name]):
        return nok(
            f"task {task_name} has a fleet-wide rate limit, which its senders apply and a worker "
            "cannot change. Change the task's definition and restart the senders"
        )
    set_worker_rate(state.app.tasks[task_name], rate_limit)
    state.consumer.reset_rate_limits()
    if not rate_limit:
        return ok("rate limit disabled successfully")
    return ok("new rate limit set successfully")


@control_command(
    args=[("task_name", str), ("soft", float), ("hard", float)],
    signature="<task_name> <soft_secs> [hard_secs]",
)
def time_limit(
    state: Any, task_name: str, hard: float | None = None, soft: float | None = None, **_: Any
) -> dict[str, Any]:
    """Set a task's time limits, for calls that have none of their own."""
    if task_name not in state.app.tasks:
        return nok("unknown task")
    task = state.app.tasks[task_name]
    task.time_limit, task.soft_time_limit = hard, soft
    state.consumer.controller.limit_times()
    return ok("time limits set successfully")


@control_command()
def election(state: Any, id: str, topic: str, action: Any = None, **_: Any) -> dict[str, Any]:
    """Elect one worker to perform an action."""
    gossip = getattr(state.consumer, "gossip", None)
    if gossip is None or not gossip.can_elect:
        return nok("this worker cannot hold elections: it runs without gossip")
    gossip.election(id, topic, action)
    return ok("the workers choose one")


# -- controlling the worker ----------------------------------------------------------------------


@control_command()
def enable_events(state: Any, **_: Any) -> dict[str, Any]:
    """Start sending task events."""
    dispatcher = state.consumer.event_dispatcher
    if dispatcher is None:
        return nok(NO_EVENTS)
    if not dispatcher.groups or "task" in dispatcher.groups:
        return ok("task events already enabled")
    dispatcher.groups.add("task")
    logger.info("Events of group {task} enabled by remote.")
    return ok("task events enabled")


@control_command()
def disable_events(state: Any, **_: Any) -> dict[str, Any]:
    """Stop sending task events."""
    dispatcher = state.consumer.event_dispatcher
    if dispatcher is None:
        return nok(NO_EVENTS)
    if "task" not in dispatcher.groups:
        return ok("task events already disabled")
    dispatcher.groups.discard("task")
    logger.info("Events of group {task} disabled by remote.")
    return ok("task events disabled")


@control_command()
def heartbeat(state: Any, **_: Any) -> None:
    """Send a heartbeat event now. There is no reply."""
    logger.debug("Heartbeat requested by remote.")
    dispatcher = state.consumer.event_dispatcher
    if dispatcher is not None:
        dispatcher.send("worker-heartbeat", freq=5, **worker_state.SOFTWARE_INFO)


@control_command(args=[("n", int)], signature="[N=1]")
def pool_grow(state: Any, n: int = 1, **_: Any) -> dict[str, Any]:
    """Add ``n`` slots to the pool."""
    return _resize_pool(state, lambda: state.consumer.pool.grow(n), "pool will grow")


@control_command(args=[("n", int)], signature="[N=1]")
def pool_shrink(state: Any, n: int = 1, **_: Any) -> dict[str, Any]:
    """Remove ``n`` slots from the pool."""
    return _resize_pool(state, lambda: state.consumer.pool.shrink(n), "pool will shrink")


def _resize_pool(state: Any, resize: Callable[[], Any], answer: str) -> dict[str, Any]:
    if state.consumer.controller.autoscaler:
        return nok("the pool is autoscaled: set its bounds with `autoscale`")
    try:
        resize()
    except ValueError as error:
        return nok(str(error))
    return ok(answer)


@control_command()
def pool_restart(
    state: Any, modules: Any = None, reload: bool = False, reloader: Any = None, **_: Any
) -> dict[str, Any]:
    """Import or reload task modules, and replace the pool's child processes."""
    if not state.app.conf.worker_pool_restarts:
        raise ValueError("Pool restarts not enabled: set worker_pool_restarts")
    state.consumer.controller.reload(modules, reload, reloader=reloader)
    return ok("reload started")


@control_command(args=[("max", int), ("min", int)], signature="[max [min]]")
def autoscale(state: Any, max: int | None = None, min: int | None = None) -> dict[str, Any]:
    """Set the autoscaler's bounds."""
    autoscaler = state.consumer.controller.autoscaler
    if not autoscaler:
        return nok("autoscaling is off: start the worker with --autoscale")
    upper, lower = autoscaler.update(
        None if max is None else int(max), None if min is None else int(min)
    )
    return ok(f"autoscale now max={upper} min={lower}")


@control_command()
def shutdown(state: Any, msg: str = "Got shutdown from remote", **_: Any) -> None:
    """Finish the running tasks and stop."""
    logger.warning(msg)
    raise WorkerShutdown(EX_OK)


@control_command(
    args=[
        ("queue", str),
        ("exchange", str),
        ("exchange_type", str),
        ("routing_key", str),
    ],
    signature="<queue> [exchange [type [routing_key]]]",
)
def add_consumer(
    state: Any,
    queue: str,
    exchange: str | None = None,
    exchange_type: str | None = None,
    routing_key: str | None = None,
    **options: Any,
) -> dict[str, Any]:
    """Start consuming from another queue."""
    state.consumer.add_task_queue(queue, exchange, exchange_type, routing_key, **options)
    return ok(f"add consumer {queue}")


@control_command(args=[("queue", str)], signature="<queue>")
def cancel_consumer(state: Any, queue: str, **_: Any) -> dict[str, Any]:
    """Stop consuming from a queue."""
    state.consumer.cancel_task_queue(queue)
    return ok(f"no longer consuming from {queue}")

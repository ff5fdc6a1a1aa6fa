"""Publish a task or a canvas as jobs in the store.

A call takes one round trip: a whole canvas is stored as one workflow (`taskmq_celery.graph`). Tasks
without dependencies go through their own ``apply_async``, which applications override and libraries
patch, and their messages are collected.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from celery._bridge.app.configured import properly_configured
from celery._bridge.engine import engine_for
from celery.utils.functional import maybe_list
from taskmq.errors import TransportUnavailable
from taskmq_celery.configuration.cluster_urls import is_cluster
from taskmq_celery.graph.compiler import Graph
from taskmq_celery.graph.signatures import Inherited, Place, ids_of
from taskmq_celery.message import Message, are_listed

from .backend_outages import wait_for_backend
from .hooks import is_patched
from .job_messages import job_message, published
from .merged_calls import call_to_repeat
from .patched_producer import publish_patched
from .republishing import policy_with
from .route import Form, compiling
from .sent_events import send_sent_events
from .submission import (
    LAST_CHANCE,
    Policy,
    call_for,
    free_ids,
    from_template,
    job_template,
    submit,
    submit_call,
)
from .templates import Sent, keep_template

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("graph_of", "publish_canvas", "publish_job", "publish_repeatable_job")
FAILOVER_TIMEOUT = 30.0
"""Twice Redis's default ``cluster-node-timeout``, in seconds."""
FAILOVER_POLL = 0.25


def publish_job(app: Celery, name: str, args: Any, kwargs: Any, options: dict[str, Any]) -> Sent:
    """Store a task with its links and chain, or add it to the canvas that is being compiled."""
    links = maybe_list(options.get("link")) or []
    chain = (maybe_list(options.get("chain")) or [])[::-1]
    graph = collecting = compiling.get()
    if graph is None:
        later = [task_id for each in (*links, *chain) for task_id in ids_of(each)]
        taken = free_ids(app, [str(options["task_id"]), *later] if links or chain else ())
        graph = _new_graph(app, starts=_start_of(app), taken=taken)
    head = job_message(app, name, args, kwargs, options)
    merged_into: str | None = None

    def store(message: Message) -> None:
        nonlocal head, merged_into
        if message.may_merge and collecting is None:
            head, merged_into = message, _store_independent(app, message, options)
            return
        head = graph.head(message, links, chain)
        if collecting is None:
            _store(app, graph, _policy_of(app, options), producer=options.get("producer"))

    if is_patched():
        publish_patched(app, head, head.headers, store)
    else:
        store(head)
    task_id = published(app, head).headers["id"]
    return Sent(merged_into or task_id, head.ignore_result)


def _store_independent(app: Celery, message: Message, options: Mapping[str, Any]) -> str | None:
    """Store a call that may be merged, and return as `submit_call` does."""
    engine, policy = engine_for(app), _policy_of(app, options)
    call = call_for(engine, message)
    merged_into = submit_call(engine, call, policy)
    if merged_into is not None and (again := call_to_repeat(app, call, merged_into)):
        merged_into = submit_call(engine, again, policy)
    if app.conf.task_send_sent_event and merged_into is None:
        send_sent_events(app, [message], options.get("producer"))
    return merged_into


def publish_repeatable_job(
    app: Celery, name: str, args: Any, kwargs: Any, options: dict[str, Any]
) -> Sent:
    """Store a task without successors, and keep its job as the template for later calls."""
    engine, message = engine_for(app), job_message(app, name, args, kwargs, options)
    template, policy = job_template(engine, message), _policy_of(app, options)
    ignored, listed = message.ignore_result, are_listed(message.args)

    def send(args: Any, kwargs: Any, options: Mapping[str, Any]) -> Sent | None:
        if are_listed(args) != listed:
            return None
        submit_call(engine, from_template(template, options["task_id"], args, kwargs), policy)
        return Sent(options["task_id"], ignored)

    keep_template(app, name, options, message.queue, Form.JOB, send)
    submit_call(engine, from_template(template, message.id, args, kwargs), policy)
    return Sent(message.id, ignored)


def publish_canvas(
    app: Celery,
    canvas: Any,
    args: Any,
    kwargs: Any,
    options: dict[str, Any],
    used: Iterable[str] = (),
) -> dict[str, str]:
    """Store the jobs of a canvas atomically, and return the new ids of tasks whose ids were taken.
    ``used`` are ids that may have been used before; those tasks run again.

    Raises what `celery._bridge.publishing.submission.submit` raises, and then stores nothing.
    """
    with properly_configured():
        taken = free_ids(app, used)
    graph = graph_of(app, canvas, args, kwargs, options, taken=taken, in_slices=True)
    _store(app, graph, _policy_of(app, options), producer=options.get("producer"))
    return graph.renamed


def graph_of(
    app: Celery,
    canvas: Any,
    args: Any = None,
    kwargs: Any = None,
    options: dict[str, Any] | None = None,
    *,
    place: Place = Place(),  # noqa: B008  # immutable
    taken: frozenset[str] = frozenset(),
    in_slices: bool = False,
) -> Graph:
    """Compile a canvas. ``taken`` are ids of existing jobs that its tasks reuse. With
    ``in_slices``, jobs are stored in batches while a slow generator is still yielding."""
    options = dict(options or {})
    inherited = Inherited(
        args=tuple(args or ()),
        kwargs=dict(kwargs or {}),
        links=tuple(maybe_list(options.pop("link", None)) or ()),
        errbacks=tuple(maybe_list(options.pop("link_error", None)) or ()),
        options=options,
    )
    graph = _new_graph(app, starts=_start_of(app), taken=taken)
    graph.is_awaited = place.parent_id is not None
    if in_slices:
        graph.on_slow = partial(_store, app, graph, _policy_of(app, options), unfinished=True)
    graph.end = graph.grow(canvas, None, place, inherited)
    return graph


def _new_graph(
    app: Celery, starts: Callable[..., str], taken: frozenset[str] = frozenset()
) -> Graph:
    def build(signature: Any, place: Place) -> Message:
        return published(app, _successor_message(app, signature, place))

    return Graph(
        build,
        starts,
        errbacks_on_header=bool(app.conf.task_allow_error_cb_on_chord_header),
        taken=taken,
    )


def _start_of(app: Celery) -> Callable[..., str]:
    from celery.canvas import maybe_signature

    def start(graph: Graph, signature: Any, place: Place) -> str:
        """Call the task's own ``apply_async``, and add its message to the graph."""
        task = maybe_signature(dict(signature), app=app)
        reply_to = task.options.get("reply_to") or app.thread_oid
        token = compiling.set(graph)
        try:
            result = task.apply_async(add_to_parent=False, reply_to=reply_to, **place.options())
        finally:
            compiling.reset(token)
        return str(result.id)

    return start


def _store(
    app: Celery,
    graph: Graph,
    policy: Policy,
    *,
    unfinished: bool = False,
    producer: Any = None,
) -> None:
    messages = graph.messages
    with properly_configured():
        submit(app, graph, unfinished=unfinished, policy=policy)
    if app.conf.task_send_sent_event and messages:
        send_sent_events(app, messages, producer)


def _policy_of(app: Celery, options: Mapping[str, Any]) -> Policy:
    """The retry policy for a call with these options. It is read only during an outage."""
    chosen = {name: options.get(name) for name in ("ignore_result", "retry", "retry_policy")}
    return partial(_policy_with, app, chosen)


def _policy_with(app: Celery, options: Mapping[str, Any]) -> dict[str, Any] | None:
    conf, retry = app.conf, options.get("retry")
    if not (conf.task_publish_retry if retry is None else retry):
        return None
    policy = policy_with(conf, options.get("retry_policy"))
    if is_cluster(conf.broker_write_url):
        if not (options.get("retry_policy") or conf.value_set_for("task_publish_retry_policy")):
            policy[LAST_CHANCE] = partial(_wait_for_cluster, app)
    elif not (options.get("ignore_result") or conf.task_ignore_result):
        policy[LAST_CHANCE] = partial(wait_for_backend, app)
    return policy


def _wait_for_cluster(app: Any) -> bool:
    """Wait for the end of a failover or a slot migration, and return whether to try once more."""
    deadline = time.monotonic() + FAILOVER_TIMEOUT
    while time.monotonic() < deadline:
        with suppress(TransportUnavailable):
            engine_for(app).transport.stats([app.conf.task_default_queue])
            return True
        time.sleep(FAILOVER_POLL)
    return False


def _successor_message(app: Celery, signature: Any, place: Place) -> Message:
    """The message of a task that runs after another one."""
    options = {**signature["options"], **place.options()}
    task = app._tasks.get(signature["task"])
    if task is not None:
        options = {**task._get_exec_options(), **options}
    options.update(task_type=task, reply_to=options.get("reply_to") or app.thread_oid)
    options.pop("chain", None)
    args = signature["args"]
    if signature.get("immutable"):
        args = list(args)  # as Celery reads it from the previous task's message
    return job_message(app, signature["task"], args, signature["kwargs"], options)

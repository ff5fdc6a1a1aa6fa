"""Publish a task or a canvas as jobs in the store.

A call takes one round trip: a whole canvas is stored as one workflow (`taskmq_celery.graph`). Tasks
without dependencies go through their own ``apply_async``, which applications override and libraries
patch, and their messages are collected.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache, partial
from typing import TYPE_CHECKING, Any, NamedTuple

from kombu.utils.uuid import uuid

from celery import signals
from celery._bridge.app.configured import properly_configured
from celery._bridge.engine import engine_for
from celery._bridge.publishing.id_reuse import free_ids
from celery._bridge.publishing.submission import LAST_CHANCE, Policy, like, submit, submit_call
from celery.utils.dispatch import Signal
from celery.utils.functional import maybe_list
from celery.utils.saferepr import saferepr
from taskmq_celery.graph import Graph, Inherited, Place
from taskmq_celery.message import CHORD, PRIORITY, REPRS, Message
from taskmq_celery.wire.messages import EMBEDDED
from taskmq_celery.wire.mode import Wire, wire_of
from taskmq_celery.wire.priorities import engine_priority

from .backend_outages import wait_for_backend
from .destinations import destination
from .drafts import can_have_draft, draft_of, keep_draft
from .hooks import has_publish_hooks, is_observed
from .message_publishing import build_message, send_message
from .patched_producer import is_patched, publish_patched
from .redis_publishing import keep_template, push_from_template
from .republishing import policy_with
from .sent_events import send_sent_events
from .stepwise import in_steps, send_step

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "Sent",
    "arguments_of",
    "as_messages",
    "graph_of",
    "in_messages",
    "publish",
    "publish_canvas",
)

MEANT_FOR_US = frozenset(
    {
        "add_to_parent",
        "chain",
        "compression",
        "connection",
        "declare",
        "delivery_mode",
        "exchange",
        "headers",
        "immediate",
        "link",
        "link_error",
        "mandatory",
        "priority",
        "producer",
        "publisher",
        "queue",
        "retry",
        "retry_policy",
        "routing_key",
        "serializer",
        "task_id",
        "throw",
        "visitor",
    }
)
"""Options of a call with a meaning of their own. Those that make a header are the parameters of
``AMQP.as_task_v2``. Any other option becomes a property of the message."""


_collecting: ContextVar[Graph | None] = ContextVar("collecting", default=None)
"""Collects this thread's messages while a canvas is being compiled."""


_in_messages: ContextVar[bool] = ContextVar("in_messages", default=False)
in_messages = _in_messages.get
"""Whether the caller is inside `as_messages`."""


@contextmanager
def as_messages() -> Iterator[None]:
    """Publish everything as Celery messages in this block, whatever ``taskmq_wire`` says."""
    token = _in_messages.set(True)
    try:
        yield
    finally:
        _in_messages.reset(token)


class Sent(NamedTuple):
    """The outcome of a publish, for the caller."""

    id: str
    ignored: bool
    """Whether the result is ignored."""
    is_message: bool = False
    """Whether it waits in the broker, so that the engine has no record of it yet."""


def publish(app: Celery, name: str, args: Any, kwargs: Any, options: dict[str, Any]) -> Sent:
    """Publish one task with everything that is to run after it, as a message or as native jobs.

    Raises what `celery._bridge.publishing.submission.submit` raises; nothing was stored then.
    """
    args, kwargs = arguments_of(args, kwargs)
    is_alone = _collecting.get() is None
    is_unobserved = is_alone and not (is_observed() or in_steps())
    with properly_configured():
        if is_unobserved and push_from_template(app, name, args, kwargs, options):
            return Sent(options["task_id"], bool(options.get("ignore_result")), True)
        wire = wire_of(app) if is_alone else None
        if wire and _travels_as_step(app, wire, options):
            send_step(app, name, *build_message(app, name, args, kwargs, options))
            return Sent(options["task_id"], bool(options.get("ignore_result")))
        if wire and _travels_as_message(wire, options):
            built, routing = build_message(app, name, args, kwargs, options)
            send_message(app, name, built, routing, options.get("producer"))
            if is_unobserved and wire.broker == "redis" and wire.tasks:
                keep_template(app, name, options, built, routing)
            return Sent(options["task_id"], bool(options.get("ignore_result")), True)
    if is_unobserved:
        sent = _publish_like_others(app, name, args, kwargs, options)
        if sent is not None:
            return sent
    message = _publish_alone(app, name, args, kwargs, options)
    return Sent(message.headers["id"], message.ignore_result)


def _travels_as_message(wire: Wire, options: Mapping[str, Any]) -> bool:
    if wire.canvases or in_messages():
        return True
    is_step = options.get("chain") or options.get("chord")
    return wire.tasks and bool(is_step or not options.get("link"))


def _travels_as_step(app: Celery, wire: Wire, options: Mapping[str, Any]) -> bool:
    if wire.canvases:
        return False
    if in_steps() or in_messages():
        return in_steps() or wire.broker == "store"
    has_successors = options.get("link") or (options.get("chain") and not wire.tasks)
    return bool(has_successors) and has_publish_hooks(app)


def _publish_like_others(
    app: Celery, name: str, args: Any, kwargs: Any, options: Mapping[str, Any]
) -> Sent | None:
    """Store a task from its draft; ``None`` if the call cannot have one."""
    own = dict(options)
    task_id, task, _ = own.pop("task_id"), own.pop("task_type"), own.pop("producer")
    if type(task_id) is not str:
        return None
    with properly_configured():
        engine = engine_for(app)
        draft = draft_of(engine, app, name, task, args, own)
        if draft is None:
            if not can_have_draft(app, own):
                return None
            message = _message(app, name, args, kwargs, {**own, "task_type": task})
            draft = keep_draft(engine, app, task, own, message)
        call = like(draft.model, task_id, args, kwargs)
        submit_call(engine, call, partial(_policy_with, app, own))
    return Sent(task_id, draft.ignored)


def _publish_alone(
    app: Celery, name: str, args: Any, kwargs: Any, options: dict[str, Any]
) -> Message:
    links = maybe_list(options.pop("link", None)) or []
    chain = (maybe_list(options.pop("chain", None)) or [])[::-1]
    producer, policy = options.get("producer"), _policy_of(app, options)
    graph = _collecting.get()
    collected = graph is not None
    if graph is None:
        graph = _new_graph(app, starts=_start_of(app))
    head = _message(app, name, args, kwargs, options, links=links, chain=chain)

    def store(message: Message) -> None:
        nonlocal head
        head = graph.head(message, links, chain)
        if not collected:
            _store(app, graph, policy, producer=producer)

    if is_patched():
        publish_patched(app, head, head.headers, store)
    else:
        store(head)
    return _published(head)


def _published(message: Message) -> Message:
    """Close ``before_task_publish``, before the next message opens its own."""
    if signals.after_task_publish.receivers:
        _announce(signals.after_task_publish, message, headers=message.headers)
    return message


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
    more = Inherited(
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
    graph.end = graph.grow(canvas, None, place, more)
    return graph


def _new_graph(
    app: Celery, starts: Callable[..., str], taken: frozenset[str] = frozenset()
) -> Graph:
    def build(signature: Any, place: Place) -> Message:
        return _published(_message_behind(app, signature, place))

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
        token = _collecting.set(graph)
        try:
            result = task.apply_async(add_to_parent=False, **place.options())
        finally:
            _collecting.reset(token)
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
    said = {name: options.get(name) for name in ("ignore_result", "retry", "retry_policy")}
    return partial(_policy_with, app, said)


def _policy_with(app: Celery, options: Mapping[str, Any]) -> dict[str, Any] | None:
    conf, retry = app.conf, options.get("retry")
    if not (conf.task_publish_retry if retry is None else retry):
        return None
    policy = policy_with(conf, options.get("retry_policy"))
    if not (options.get("ignore_result") or conf.task_ignore_result):
        policy[LAST_CHANCE] = partial(wait_for_backend, app)
    return policy


def arguments_of(args: Any, kwargs: Any) -> tuple[Any, Any]:
    """Normalize a call's arguments. Raises ``TypeError`` unless they are a sequence and a
    mapping."""
    args, kwargs = args or (), kwargs or {}
    if not isinstance(args, (list, tuple)):
        raise TypeError("task args must be a list or tuple")
    if not isinstance(kwargs, Mapping):
        raise TypeError("task keyword arguments must be a mapping")
    return args, kwargs


def _message_behind(app: Celery, signature: Any, place: Place) -> Message:
    """The message of a task that runs after another one."""
    options = {**signature["options"], **place.options()}
    task = app._tasks.get(signature["task"])
    if task is not None:
        options = {**task._get_exec_options(), **options}
    options["task_type"] = task
    links = maybe_list(options.pop("link", None)) or []
    args = signature["args"]
    if signature.get("immutable"):
        args = list(args)  # as Celery reads it from the previous task's message
    return _message(app, signature["task"], args, signature["kwargs"], options, links=links)


@cache
def _meant(header_options: frozenset[str]) -> frozenset[str]:
    """The options that do not become message properties."""
    return header_options | MEANT_FOR_US


def _message(
    app: Celery,
    name: str,
    args: Any,
    kwargs: Any,
    options: dict[str, Any],
    *,
    links: list[Any] | None = None,
    chain: list[Any] | None = None,
) -> Message:
    conf, amqp = app.conf, app.amqp
    task = options.pop("task_type", None)
    router = options.pop("router", None) or amqp.router
    route_name = options.pop("route_name", None) or name
    options = router.route(options, route_name, args, kwargs, task)
    queue, exchange, routing_key = destination(amqp, options)
    errbacks = maybe_list(options.get("link_error")) or []
    headers, properties, body, _ = amqp.as_task_v2(
        str(options.get("task_id") or uuid()),
        name,
        args,
        kwargs,
        callbacks=links or None,
        errbacks=errbacks or None,
        chain=chain[::-1] if chain else None,
        **{
            "argsrepr": "",  # built below, if a receiver needs it
            "kwargsrepr": "",
            **{key: value for key, value in options.items() if key not in ("task_id", "chain")},
        },
    )
    headers.update(options.get("headers") or {})
    meant = _meant(amqp.header_options)
    if options.get("stamped_headers"):
        meant = meant.union(options["stamped_headers"])
    properties.update({key: value for key, value in options.items() if key not in meant})
    if exchange or routing_key != queue:
        properties.update(exchange=exchange, routing_key=routing_key)
    priority = options.get("priority")
    if priority is None:
        priority = conf.task_default_priority
    countdown = options.get("countdown")
    chord = options.get("chord")
    message = Message(
        task=name,
        id=headers["id"],
        args=body[0],
        kwargs=body[1],
        headers=headers,
        properties=properties,
        queue=queue,
        serializer=options.get("serializer") or conf.task_serializer,
        priority=engine_priority(app, priority),
        eta=amqp.moment(options.get("eta")) if countdown is None else countdown,
        expires=amqp.moment(options.get("expires")),
        store_result=False
        if _is_unwanted(headers["ignore_result"], app._tasks.get(name))
        else None,
        errbacks=errbacks,
    )
    shown = {name: headers[name] for name in ("argsrepr", "kwargsrepr") if headers[name]}
    if signals.before_task_publish.receivers:
        headers["argsrepr"] = headers["argsrepr"] or saferepr(body[0])
        headers["kwargsrepr"] = headers["kwargsrepr"] or saferepr(body[1])
        _announce(
            signals.before_task_publish,
            message,
            body=body,
            headers=headers,
            properties=properties,
            declare=[amqp.queues[queue]],
            retry_policy=policy_with(conf, options.get("retry_policy")),
        )
    if message.priority != priority:
        message = message.with_header(PRIORITY, priority)
    if shown:
        message = message.with_header(REPRS, shown)
    if chord is not None:
        return message.with_header(CHORD, [chord["task"], chord["options"].get("task_id")])
    return message


def _is_unwanted(ignored: bool | None, task: Any) -> bool:
    """Whether the result is ignored: by the call's option, or else by the registered task."""
    if ignored is None and task is not None:
        return bool(task.ignore_result)
    return bool(ignored)


def _announce(signal: Signal, message: Message, **fields: Any) -> None:
    fields.setdefault("body", (message.args, message.kwargs, dict.fromkeys(EMBEDDED)))
    signal.send(
        sender=message.task,
        exchange=message.properties.get("exchange", ""),
        routing_key=message.properties.get("routing_key", message.queue),
        **fields,
    )

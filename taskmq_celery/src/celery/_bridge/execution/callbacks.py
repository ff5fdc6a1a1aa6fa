"""Start a task's successors: ``link``, the rest of its chain, and ``link_error``.

The store starts the successors of a native job, unless the task has edited them or the worker has
publish hooks.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from kombu.utils.uuid import uuid

from celery import canvas, states
from celery._bridge.execution.context import Context, is_from_message
from celery._bridge.execution.coroutines import run_coroutine
from celery._bridge.execution.outages import requeue_on_outage
from celery._bridge.execution.outcomes import continue_canvas
from celery._bridge.execution.rerouting import route_successors
from celery._bridge.publishing.hooks import has_successor_hook
from celery._bridge.publishing.route import as_steps
from celery._bridge.results.meta import upstream_error
from celery.backends.arity import takes_new_style
from celery.canvas.walking import is_canvas
from celery.result import result_from_tuple
from celery.utils.log import get_logger
from taskmq import TaskContext
from taskmq.base.celery.releases import Choice, follows_5_6
from taskmq.states import JobState
from taskmq.transport.job_states import states_of
from taskmq_celery.execution.request_state import ADDITIONS, FOLLOWS, PENDING_RETRY, SUCCESSORS
from taskmq_celery.message import JOIN_MEMBER
from taskmq_celery.wire.mode import mode_of

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "call_errbacks",
    "call_errbacks_of",
    "call_unreached",
    "follow_up",
    "leave_successors",
    "take_over_successors",
)

logger = get_logger("celery.app.callbacks")


def follow_up(app: Celery, request: Any, retval: Any, task_id: str) -> None:
    """Publish a successful task's callbacks and the next step of its chain. Successors that the
    engine starts instead are only recorded as the task's children."""
    if vars(request).get(PENDING_RETRY):  # retry(throw=False): the last attempt continues
        leave_successors(request)
        return
    successors = vars(request).get(SUCCESSORS)
    if successors is not None:
        # Where canvases are messages, a native one exists only because messages cannot carry it.
        has_hooks = (
            has_successor_hook(app, successors.upcoming())
            and not mode_of(app).sends_canvas_messages
        )
        take_over_successors(app, request, has_hooks=has_hooks)
    if not is_from_message(request):  # a message's successors are routed as they are sent
        route_successors(app, request, retval)
    if request.callbacks or request.chain:
        with as_steps(ADDITIONS in vars(request)):
            _send_successors(app, request, retval, task_id)
    else:
        for child in vars(request).get(FOLLOWS) or ():
            request.children.append(result_from_tuple(child, app))
    if successors is not None:
        successors.forget_removed()
    leave_successors(request)


def take_over_successors(app: Celery, request: Any, *, has_hooks: bool = False) -> None:
    """Leave in ``request.chain`` and ``request.callbacks`` only what the store will not start."""
    fields = vars(request)
    if SUCCESSORS in fields:
        taken: tuple[Any, Any] = None, None
        if has_hooks or fields[SUCCESSORS].may_have_changed(fields):
            take = partial(fields[SUCCESSORS].take_over, request=fields, has_hooks=has_hooks)
            taken = requeue_on_outage(request, lambda: (take("chain"), take("callbacks")))
        del fields[SUCCESSORS]
        request.chain, request.callbacks = taken


def leave_successors(request: Any) -> None:
    """The body has ended. Hooks may read a native job's successors, but cannot take them over."""
    if additions := vars(request).get(ADDITIONS):
        additions.has_outcome = True


def _send_successors(app: Celery, request: Any, retval: Any, task_id: str) -> None:
    options = {"parent_id": task_id, "root_id": request.root_id or task_id, "priority": None}
    if app.conf.task_inherit_parent_priority:
        options["priority"] = (request.delivery_info or {}).get("priority")
    # Looked up on each use, here and below, because libraries patch it.
    callbacks = [canvas.maybe_signature(each, app=app) for each in request.callbacks or ()]
    for callback in _grouped(callbacks, app):
        _send(app, request, callback, retval, **options)
    if request.chain and ADDITIONS in vars(request):  # as written, not yet in message form
        _send(app, request, canvas._chain(request.chain[::-1], app=app), retval, **options)
    elif request.chain:
        *rest, following = request.chain  # the next one is the last of the list
        following = canvas.maybe_signature(following, app=app)
        _send(app, request, following, retval, chain=rest, **options)


def _send(app: Celery, request: Any, signature: Any, argument: Any, **options: Any) -> Any:
    if is_from_message(request):  # every attempt must publish the same tasks
        if isinstance(signature, canvas.Signature) and is_canvas(signature):
            signature.freeze()
        elif type(signature) is canvas.Signature and not signature.options.get("task_id"):
            signature.set(task_id=uuid())
    publish = partial(app.amqp._retry_publish, signature.apply_async, (argument,), **options)
    return continue_canvas(request, publish)


def _grouped(callbacks: list[Any], app: Celery) -> list[Any]:
    """Combine several single tasks into one group, so that they are stored in one step. Existing
    groups are left as they are."""
    single = [each for each in callbacks if not isinstance(each, canvas.group)]
    if len(single) < 2:
        return callbacks
    groups = [each for each in callbacks if isinstance(each, canvas.group)]
    return [*groups, canvas.group(single, app=app)]


def call_errbacks_of(app: Any, request: dict[str, Any], exc: BaseException) -> None:
    """`call_errbacks` for a task that never ran, using the fields of its message. Its result is
    stored as a failure, with the callbacks among its children."""
    context = Context(request)
    sent = call_errbacks(app, context, exc, "")
    if sent:
        context.children.append(app.GroupResult(uuid(), sent))
    backend = app.backend
    if getattr(backend, "written_by_worker", False) and not context.ignore_result:
        try:
            backend.store_result(context.id, exc, states.FAILURE, request=context)
        except Exception:
            logger.exception(
                "Cannot store the outcome of task %s in the result backend", context.id
            )


def call_errbacks(app: Celery, request: Any, exc: BaseException, traceback: str) -> list[Any]:
    """Call the error callbacks of a failed task, and return the results of those that were sent.

    A registered callback that takes request, exception and traceback runs inline. Any other is
    published, with the failed task's id as its argument.
    """
    sent = []
    for each in request.errbacks or ():
        errback = canvas.maybe_signature(each, app=app)
        task = None if is_canvas(errback) else app.tasks.get(errback.task)
        if task is not None and takes_new_style(task, errback.args, errback.kwargs, errback):
            try:
                run_coroutine(app, errback(request, exc, traceback))
            except Exception:
                logger.exception("Error callback %s of task %s failed", errback.task, request.id)
        else:
            options = {"parent_id": request.id, "root_id": request.root_id or request.id}
            sent.append(_send(app, request, errback, request.id, **options))
    return sent


def call_unreached(
    app: Celery,
    ctx: TaskContext,
    request: dict[str, Any],
    before: list[str],
    joins: int,
    shared_errbacks: Mapping[str, Sequence[int]],
) -> None:
    """Call the error callbacks of a task that could not run because the group before it failed.

    Nothing is called if the group never started: the failed job in ``before`` has called them
    already. Nothing is called either if a task was ignored and none failed.

    ``shared_errbacks`` maps the body of each chord inside the group to the indexes of the
    callbacks that it shares. If all lost jobs are such bodies that never ran, they call the shared
    callbacks, and this function skips them. For a replaced body, its replacement counts.
    """
    losses = ctx.delivery.losses or {}
    if any(job in losses for job in before):
        return
    error = upstream_error(app, list(losses), joins)
    if error is not None:
        called = [
            set(shared_errbacks[job])
            if job in shared_errbacks and _never_ran(ctx, job)
            else set[int]()
            for job in losses
        ]
        if done := set.intersection(*called) if called else None:
            left = [each for n, each in enumerate(request["errbacks"]) if n not in done]
            request = {**request, "errbacks": left}
        if joins == JOIN_MEMBER and follows_5_6(app.conf, Choice.GROUP_BODY_ERRBACKS):
            request = {**request, "errbacks": []}
        call_errbacks_of(app, request, error)


def _never_ran(ctx: TaskContext, job: str) -> bool:
    """Whether a job, or the job that it delegated to, was skipped."""
    (found,) = states_of(ctx.app.transport, [job])
    while found is not None and found.delegated_to is not None:
        (found,) = states_of(ctx.app.transport, [found.delegated_to])
    return found is not None and found.state is JobState.SKIPPED

"""Let a running task change its workflow: replace itself by a canvas,
and add to the group that it is in."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from kombu.utils.functional import maybe_list
from kombu.utils.json import dumps, loads

from celery._bridge.publishing.hooks import publish_hook
from celery._bridge.publishing.job_publishing import graph_of
from celery._bridge.publishing.route import as_messages, as_steps, is_step
from celery._bridge.publishing.served_queues import missing_worker
from celery._bridge.steps.signals import leave_signals
from celery._bridge.steps.suspension import has_steps
from celery.backends.added_parts import AFTER_HEADER, record_added
from celery.canvas import _chain, _chord, group, maybe_signature
from celery.canvas.allow_list import reason_against_workflow
from celery.canvas.message_form import derived_id
from celery.canvas.route import check_chords, counts_chords
from celery.canvas.walking import all_tasks, has_chord, last_tasks
from celery.exceptions import Ignore, ImproperlyConfigured
from taskmq import current_task
from taskmq.frontend.tasks import active_context
from taskmq_celery.execution.request_state import ADDITIONS, FOLLOWS, JOB
from taskmq_celery.graph.signatures import Place
from taskmq_celery.message import ROUTES, Member, task_id_of
from taskmq_celery.wire.mode import mode_of

from .callbacks import take_over_successors
from .context import is_from_message
from .outages import requeue_on_outage
from .outcomes import continue_canvas
from .resuming import is_awaited, link_reports, prepare_to_resume, waiter_for, waiter_queue

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = (
    "Replaced",
    "add_member",
    "member_graph",
    "replacement",
    "start_replacement",
    "with_single_result",
)


class Replaced(Ignore):
    """Ends a task that has replaced itself. The jobs of ``graph`` are stored atomically with the
    task's settlement, so none exists if the worker is lost first."""

    def __init__(self, graph: Any) -> None:
        super().__init__("Replaced by new task")
        self.graph = graph


def replacement(task: Any, sig: Any) -> Any:
    """Prepare a canvas to produce the result of the running ``task``.

    Raises `ImproperlyConfigured` for an empty chain, and what `check_chords` raises.
    """
    request, app = task.request, task.app
    sig = maybe_signature(sig, app=app)
    if _is_empty_chain(sig):
        raise ImproperlyConfigured("Cannot replace with an empty chain")
    sig = with_single_result(app, sig)
    if not request.is_eager:
        check_chords(app, sig)
    leaves_workflow = _needs_messages(app, request, sig)
    queue = prepare_to_resume(app, request) if leaves_workflow else None
    if leaves_workflow:
        vars(request)[ADDITIONS].has_left_workflow = True
    take_over_successors(app, request)
    for callback in maybe_list(request.callbacks) or ():
        sig.link(callback)
    for errback in maybe_list(request.errbacks) or ():
        sig.link_error(maybe_signature(errback, app=app, clone=True))
    nesting = request.get("replaced_task_nesting", 0) + 1
    sig.set(
        group_id=request.group,
        group_index=request.group_index,
        root_id=request.root_id,
        replaced_task_nesting=nesting,
    )
    if queue is not None:
        _store_result_of(sig)
        link_reports(app, request, sig, request.id, queue)
    elif request.chord is not None:
        sig.set(chord=request.chord)
    sig.freeze(request.id)
    if request.reply_to:
        for last in last_tasks(sig):
            last["options"]["reply_to"] = request.reply_to
    if request.chain:
        rest = [maybe_signature(step, app=app, clone=True) for step in reversed(request.chain)]
        sig = _chain([sig, *rest], app=app)
    if isinstance(sig, _chain):
        for step in sig.tasks:
            step.set(replaced_task_nesting=nesting)
    return sig


def start_replacement(task: Any, sig: Any) -> Any:
    """Replace the running task with ``sig``. In eager mode, return the result of ``sig``."""
    request = task.request
    if request.is_eager:
        return sig.apply().get()
    additions = vars(request).get(ADDITIONS)
    if additions is not None and additions.has_left_workflow:
        _leave_signals(task.app, request)
        with as_messages():
            requeue_on_outage(request, sig.delay)
        raise Ignore("Replaced by new task")
    if not _is_replaced_in_engine(task.app, request, sig):
        _leave_signals(task.app, request)
        with as_steps(ADDITIONS in vars(request)):
            continue_canvas(request, sig.delay)
        raise Ignore("Replaced by new task")
    graph = graph_of(task.app, sig, place=_place(request), taken=frozenset({request.id}))
    graph.inherit_children(vars(request).get(FOLLOWS) or ())
    if JOB in vars(request):
        graph.routes_after = vars(request)[JOB].envelope.headers.get(ROUTES, ())
    raise Replaced(graph)


def _leave_signals(app: Celery, request: Any) -> None:
    """Keep the running job's unconsumed signals for the message that replaces it."""
    context = active_context.get()
    if context is None or task_id_of(context.envelope) != request.id:
        return
    if has_steps(app.conf, context):
        requeue_on_outage(request, lambda: leave_signals(app, request.id, context.id))


def _needs_messages(app: Celery, request: Any, sig: Any) -> bool:
    """Whether a step of a native workflow on Redis starts a canvas that may not join it.

    A chord needs a waiter for a message. So it keeps every task that it can run itself.
    """
    additions = vars(request).get(ADDITIONS)
    if additions is None or not additions.is_in_workflow:
        return False
    if not mode_of(app).sends_task_messages or app.conf.get("taskmq_stepwise"):
        return False
    if not counts_chords(app) and has_chord(sig):
        return False
    if is_awaited(request):
        is_unknown = any(each["task"] not in app._tasks for each in all_tasks(sig))
        return is_unknown or bool(missing_worker(app, sig))
    return bool(reason_against_workflow(app, sig))


def _store_result_of(sig: Any) -> None:
    """A waiter reads a revocation or an error from the result backend."""
    for last in last_tasks(sig):
        last["options"]["ignore_result"] = False


def _is_replaced_in_engine(app: Celery, request: Any, sig: Any) -> bool:
    if not is_from_message(request):
        additions = vars(request).get(ADDITIONS)
        if additions is None:
            return False
        return additions.is_in_workflow or not (
            publish_hook(app, [sig]) or missing_worker(app, sig)
        )
    if is_step(request) or not mode_of(app).advances_canvases_in_broker:
        return False
    return not (request.chain or request.chord or reason_against_workflow(app, sig))


def add_member(task: Any, sig: Any, *, lazy: bool) -> Any:
    """Add ``sig`` to the running task's group, so that the chord's body waits for it too.

    Returns its async result. With ``lazy``, returns a signature instead, which the task must call
    before it returns. Raises ``ValueError`` if the task is not in a chord.
    """
    request, app = task.request, task.app
    if not request.chord:
        raise ValueError("Current task is not member of any chord")
    if is_from_message(request):
        return _add_message(task, with_single_result(app, sig), lazy=lazy)
    sig.set(group_id=request.group, chord=request.chord, root_id=request.root_id)
    result = sig.freeze()
    additions = vars(request).get(ADDITIONS)
    if additions is None:
        app.backend.add_to_chord(request.group, result)
        return sig if lazy else sig.delay()
    place = _place(request)

    def join(args: Any = (), kwargs: Any = None, **options: Any) -> Any:
        given = with_single_result(app, sig.clone(args, kwargs, **options))
        if additions.is_over or not _needs_messages(app, request, given):
            additions.add(Member(dumps(given), place))
            return result
        last = next(last_tasks(given))
        for options_of in (given["options"], last["options"]):
            options_of.pop("chord", None)
        task_id, queue = given.freeze().id, waiter_queue(app, request)
        _store_result_of(given)
        link_reports(app, request, given, task_id, queue)
        requeue_on_outage(request, given.delay)
        additions.calls.append(waiter_for(current_task(), last["task"], task_id, queue))
        return result

    if not lazy:
        return join()
    sig.apply_async = join
    return sig


def _add_message(task: Any, sig: Any, *, lazy: bool) -> Any:
    """`add_member` for a chord that the backend counts. A redelivery adds the same parts again."""
    request, backend = task.request, task.backend
    number = request._parts_added = request.get("_parts_added", 0) + 1
    result = sig.freeze(derived_id(request.id, request.retries, number), root_id=request.root_id)
    sig.set(chord=request.chord, group_id=request.group, group_index=AFTER_HEADER + number)
    if backend.stores_chord_parts:
        continue_canvas(request, lambda: backend.add_to_chord_once(request.group, result))
    else:
        continue_canvas(request, lambda: record_added(backend, request, result.id))
    return sig if lazy else continue_canvas(request, sig.delay)


def member_graph(app: Celery, signature: str, place: dict[str, Any]) -> Any:
    """Compile a canvas that `add_member` has added."""
    return graph_of(app, maybe_signature(loads(signature), app=app), place=Place(**place))


def _is_empty_chain(sig: Any) -> bool:
    """Whether this is an empty chain, or a chain of empty chains."""
    return isinstance(sig, _chain) and all(map(_is_empty_chain, sig.tasks))


def with_single_result(app: Celery, sig: Any) -> Any:
    """Make a canvas produce a single result; for a group, that is the list of its results."""
    return sig | app.tasks["celery.accumulate"].s(index=0) if _ends_as_group(sig) else sig


def _ends_as_group(sig: Any) -> bool:
    """Whether it is a group, or a chain or chord that ends in one. A chord with an empty body
    returns its header's results."""
    if isinstance(sig, _chain):
        return bool(sig.tasks) and _ends_as_group(sig.tasks[-1])
    if isinstance(sig, _chord):
        return _is_empty_chain(sig.body) or _ends_as_group(sig.body)
    return isinstance(sig, group)


def _place(request: Any) -> Place:
    """The options that put a replacement in the running task's position."""
    return Place(
        root_id=request.root_id,
        parent_id=request.id,
        group_id=request.group,
        group_index=request.group_index,
        chord=request.chord,
    )

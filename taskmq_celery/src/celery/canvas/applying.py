"""Apply a canvas: as Celery messages, as one native workflow, or eagerly."""

from __future__ import annotations

from typing import Any

from kombu.utils.functional import maybe_list

from celery._bridge.publishing.route import Form, as_steps, in_messages
from celery._state import get_current_worker_task
from celery.result import EagerResult, GroupResult
from celery.states import IGNORED, REJECTED
from taskmq.base.celery.releases import Choice, follows_5_6

from .countdowns import pass_countdown_to_bodies
from .messages import publish_messages
from .route import route_of_canvas
from .signatures import Signature, maybe_signature

__all__ = ("app_of", "apply_steps", "first_of", "launch", "unwrap_single", "with_header_as_parent")

STOPPING_STATES = frozenset({IGNORED, REJECTED})
"""The states after which the rest of a chain does not run."""


def launch(
    canvas: Any,
    args: Any,
    kwargs: Any,
    options: dict[str, Any],
    *,
    add_to_parent: bool = True,
) -> Any:
    """Publish a copy of the canvas, and return its result."""
    canvas = canvas.clone()
    pass_countdown_to_bodies(canvas, options)
    form = route_of_canvas(canvas.app, canvas, options).form
    with as_steps(form is Form.STEP):
        result = _publish(canvas, args, kwargs, options, form)
    parent = get_current_worker_task() if add_to_parent and result is not None else None
    if parent is not None:
        parent.add_trail(first_of(result))
    return result


def _publish(canvas: Any, args: Any, kwargs: Any, options: dict[str, Any], form: Form) -> Any:
    is_messages = form is not Form.JOB
    canvas._freeze_lazily()
    is_stored = not is_messages or (form is Form.STEP and not in_messages())
    # These load the engine, which a program without canvases may never need.
    from celery._bridge.publishing.job_publishing import publish_canvas
    from celery._bridge.publishing.submission import free_ids

    given_ids = filter(None, (options.get("task_id"), canvas["options"].get("task_id")))
    used = [*canvas._ids_in_use(), *map(str, given_ids)] if is_stored else []
    if is_messages:
        free_ids(canvas.app, used)  # the canvas is applied again
    result = canvas.freeze(options.pop("task_id", None))
    if result is None:
        return None
    given = {name: value for name, value in options.items() if value is not None}
    if is_messages:
        renamed = publish_messages(canvas.app, canvas, args, kwargs, given)
    else:
        renamed = publish_canvas(canvas.app, canvas, args, kwargs, given, used)
    if renamed:
        _rename(result, renamed)
    return result


def unwrap_single(result: Any) -> Any:
    """Unwrap the result of ``group(a | group(b, c))`` to the inner group's, as Celery does."""
    return result[0] if len(result) == 1 and isinstance(result[0], GroupResult) else result


def with_header_as_parent(result: Any) -> Any:
    """Make the header's result the direct parent of a chord body's result."""
    header = first_of(result)
    if header is not result:
        result.parent = unwrap_single(header)
    return result


def _rename(result: Any, ids: dict[str, str]) -> None:
    """Update result ids for tasks whose overridden ``apply_async`` chose another id."""
    pending = [result]
    while pending:
        each = pending.pop()
        each.id = ids.get(each.id, each.id)
        pending.extend(getattr(each, "results", None) or ())
        if each.parent is not None:
            pending.append(each.parent)


def apply_steps(
    canvas: Any, steps: list[Any], args: Any, kwargs: Any, options: dict[str, Any]
) -> Any:
    """Run the steps of a chain eagerly, and return the last result."""
    options = {**canvas["options"], **options}
    links = maybe_list(options.pop("link", None)) or []
    given = () if canvas["immutable"] else (*(args or ()), *canvas["args"])
    if not steps and canvas.tasks:  # only an empty group
        return canvas.tasks[-1].apply(**options)
    conf, last = canvas.app.conf, None
    links_each = follows_5_6(conf, Choice.EAGER_CHAIN_LINKS)
    for position, step in enumerate(steps, 1):
        task = step.clone(given, kwargs)
        if links_each or position == len(steps):
            _link_last(task, links)
        result = task.apply(() if last is None else (last.get(),), **options)
        first_of(result).parent, last = last, result
        is_stopped = isinstance(result, EagerResult) and result.state in STOPPING_STATES
        if is_stopped and not follows_5_6(conf, Choice.EAGER_CHAIN_STOP):
            break
        given, kwargs = (), None
    return last


def _link_last(step: Any, links: list[Any]) -> None:
    """Attach a chain's links to its last task or tasks."""
    while isinstance(step, Signature.TYPES["chord"]):
        step = step.body
    ends = step.tasks if isinstance(step, Signature.TYPES["group"]) else [step]
    for end in ends:
        for link in links:
            end.link(maybe_signature(link, clone=True))


def app_of(tasks: Any) -> Any:
    """The app of the first task, searching nested canvases. Later tasks are not read, because they
    may come from a generator."""
    if not tasks:
        return None
    first = tasks[0]
    known = getattr(first, "_app", None)
    inner = getattr(first, "tasks", None)
    if known is not None or inner is None:
        return known
    found = app_of(getattr(inner, "tasks", inner))
    return found if found is not None else app_of([getattr(first, "body", None)])


def first_of(result: Any) -> Any:
    """The earliest of a result and its parents."""
    while result.parent is not None:
        result = result.parent
    return result

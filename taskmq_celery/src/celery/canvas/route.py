"""Decide in which form a canvas is published."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from celery._bridge.app.configured import properly_configured
from celery._bridge.publishing.hooks import publish_hook
from celery._bridge.publishing.route import (
    AFTER_MESSAGE,
    AFTER_STEP,
    Form,
    Route,
    as_steps,
    in_messages,
    in_steps,
)
from taskmq_celery.graph.signatures import CHORD, GROUP
from taskmq_celery.wire.mode import Mode, mode_of, names_store

from .allow_list import reason_against_workflow
from .walking import available, has_chord, header_of, is_canvas

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("check_chords", "counts_chords", "route_of_canvas")

UNCOUNTED_CHORD = Route(Form.JOB, "the result backend cannot join a chord's parts")


def route_of_canvas(app: Celery, canvas: Any, options: Mapping[str, Any]) -> Route:
    """The route of one call of a canvas. Raises `ImproperlyConfigured`, and what `check_chords`
    raises."""
    options = {**canvas["options"], **options}
    with properly_configured():
        mode = mode_of(app)
    check_chords(app, canvas)
    reason = None if in_steps() else _reason_for_messages(app, mode, canvas, options)
    if reason and _can_join(app, canvas):
        return Route(Form.MESSAGE, reason)
    if mode.sends_canvas_messages and not in_steps():
        return UNCOUNTED_CHORD
    hook = AFTER_STEP if in_steps() else publish_hook(app, [{**canvas, "options": options}])
    if hook is None:
        return Route(Form.JOB, mode.reason)
    with as_steps():
        return Route(Form.STEP, hook) if _can_join(app, canvas) else UNCOUNTED_CHORD


def check_chords(app: Celery, canvas: Any) -> None:
    """Raise ``NotImplementedError`` for a chord that neither the result backend nor a named job
    store can join."""
    if not _can_join(app, canvas) and not names_store(app.conf):
        app.backend.ensure_chords_allowed()


def counts_chords(app: Celery) -> bool:
    """Whether the result backend can join the parts of a chord that travels in messages."""
    backend = app.backend
    try:
        backend.ensure_chords_allowed()
    except NotImplementedError:
        return False
    return bool(getattr(backend, "written_by_worker", True)) or (
        in_steps() and backend.stores_chord_parts and not mode_of(app).sends_canvas_messages
    )


def _reason_for_messages(
    app: Celery, mode: Mode, canvas: Any, options: Mapping[str, Any]
) -> str | None:
    if not mode.has_celery_queues:
        return None
    if mode.sends_canvas_messages:
        return mode.reason
    if in_messages() or (mode.sends_task_messages and options.get("chord")):
        return AFTER_MESSAGE
    is_group = canvas["task"] == GROUP and not options.get("link")
    if mode.sends_task_messages and is_group and all(map(_is_plain, available(canvas.tasks))):
        return "its tasks do not depend on each other"
    if not mode.sends_task_messages or app.conf.get("taskmq_stepwise"):
        return None
    return reason_against_workflow(app, {**canvas, "options": options})


def _can_join(app: Celery, canvas: Any) -> bool:
    """Whether messages can carry the canvas's chords, if it has any."""
    if counts_chords(app):
        return True
    parts = available(canvas.tasks) if canvas["task"] == GROUP else [canvas]
    if canvas["task"] == CHORD and not header_of(canvas):  # there is nothing to join
        parts = [canvas["kwargs"]["body"]]
    return not any(map(has_chord, parts))


def _is_plain(member: Any) -> bool:
    return not is_canvas(member) and not member["options"].get("link")

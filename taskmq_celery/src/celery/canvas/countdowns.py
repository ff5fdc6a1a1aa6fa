"""Apply a call's ``countdown`` as Celery 5.6 does: it delays a chord's body, not its header."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from celery.utils.sequences import is_concrete
from taskmq.base.celery.releases import Choice, follows_5_6

from .signatures import Signature

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ("delays_bodies", "pass_countdown_to_bodies")


def delays_bodies(app: Celery) -> bool:
    """Whether the countdown of a chord is for its body."""
    return follows_5_6(app.conf, Choice.CHORD_COUNTDOWN)


def pass_countdown_to_bodies(canvas: Any, options: dict[str, Any]) -> None:
    """If a chain or a group starts with a chord, move its countdown to the tasks that it delays."""
    countdown = options.get("countdown") or canvas["options"].get("countdown")
    if not countdown or isinstance(canvas, Signature.TYPES["chord"]):
        return
    delayed = list(_delayed_parts(canvas))
    body = next((part for part, is_body in delayed if is_body), None)
    if body is not None and delays_bodies(canvas.app):
        options.pop("countdown", None)
        canvas["options"].pop("countdown", None)
        for part, _ in delayed:
            part.set(countdown=countdown)


def _delayed_parts(canvas: Any) -> Iterator[tuple[Any, bool]]:
    """Each signature that a countdown delays, and whether it is a chord's body."""
    kinds = Signature.TYPES
    if isinstance(canvas, kinds["chord"]) and canvas.body is not None:
        yield canvas.body, True
    elif isinstance(canvas, kinds["chain"]) and canvas.tasks:
        first, *rest = canvas.tasks
        if rest and isinstance(first, kinds["group"]) and first._unrolled() is first:
            yield rest[0], True
        else:
            yield from _delayed_parts(first)
    elif isinstance(canvas, kinds["group"]) and is_concrete(canvas.tasks):
        for member in canvas.tasks:
            yield from _delayed_parts(member)
    else:
        yield canvas, False

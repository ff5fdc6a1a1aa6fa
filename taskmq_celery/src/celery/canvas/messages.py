"""Publish a canvas as Celery messages: its first tasks, each carrying the steps that follow."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from celery._bridge.publishing.batches import as_one_batch
from celery._bridge.publishing.route import as_messages
from taskmq_celery.graph.signatures import CHAIN, CHORD, GROUP, listed, tasks_of

from .message_form import Step, as_one_step, message_steps
from .route import check_chords, counts_chords
from .signatures import signature
from .walking import header_of, is_canvas, last_tasks

__all__ = ("publish_messages",)

LOCAL_OPTIONS = ("connection", "producer", "publisher", "router")
"""Options of a call that are objects of this process. They apply to the first tasks only."""


def publish_messages(
    app: Any, canvas: Any, args: Any, kwargs: Any, options: dict[str, Any]
) -> dict[str, str]:
    """Start a frozen canvas. Returns the new ids of tasks whose ``apply_async`` chose another.

    Raises `kombu.exceptions.OperationalError`; some tasks of a group may have been sent by then.
    """
    options = {k: v for k, v in options.items() if k not in ("add_to_parent", "app")}
    local = {name: options.pop(name) for name in LOCAL_OPTIONS if name in options}
    steps = message_steps(app, canvas, args, kwargs, options)
    if options.get("chain") == [] and len(steps) == 1 and steps[0]["task"] == CHORD:
        body = steps[0]["kwargs"]["body"]
        if not is_canvas(body):  # it ends a chain, so its request.chain is an empty list
            body["options"].setdefault("chain", [])
    if getattr(app.backend, "replies_by_message", False):
        # A first task that ignores its result would not declare the reply queue.
        with app.producer_or_acquire(local.get("producer")) as producer:
            app.backend.on_task_call(producer, canvas.id)
    publisher = _Publisher(app, local, header_of(canvas))
    if steps:
        with as_messages(), as_one_batch(app, {**options, **local}):
            publisher.start(steps[-1], steps[:-1])
    return publisher.renamed


class _Publisher:
    def __init__(self, app: Any, local_options: dict[str, Any], header: Any) -> None:
        """``header`` is the outermost chord's header, which may come from a generator."""
        self._header = header
        self.renamed: dict[str, str] = {}
        self._app = app
        self._local_options = local_options

    def start(self, step: Step, rest: list[Step]) -> None:
        if step["task"] == CHAIN:
            first, *others = tasks_of(step)
            self.start(first, [*rest, *reversed(others)])
        elif step["task"] == GROUP:
            for member in tasks_of(step):
                self.start(member, [])
        elif step["task"] != CHORD:
            self._send(self._followed_by(step, rest))
        elif counts_chords(self._app) or not header_of(step):
            self._start_chord(step, self._followed_by(step["kwargs"]["body"], rest))
        else:  # it came from a slow generator, after the route was chosen
            from celery._bridge.publishing.job_publishing import publish_canvas

            check_chords(self._app, step)
            self.renamed |= publish_canvas(self._app, as_one_step([*rest, step]), (), {}, {})

    def _followed_by(self, step: Step, rest: list[Step]) -> Any:
        options = dict(step["options"])
        if rest and self._app.conf.task_protocol == 1:  # it has no field for a chain
            options["link"] = [*listed(options.get("link")), as_one_step(rest)]
        elif rest:
            options["chain"] = rest
        return signature({**step, "options": options}, app=self._app)

    def _send(self, task: Any) -> None:
        result = task.apply_async(add_to_parent=False, **self._local_options)
        if result is not None and result.id != task.id:
            self.renamed[task.id] = result.id

    def _start_chord(self, chord: Step, body: Any) -> None:
        backend, polling = self._app.backend, dict(chord["options"])
        group_id, header = polling.pop("task_id"), header_of(chord)
        if not backend.stores_chord_parts:
            header = list(header)
        if header and isinstance(header, list):
            ids = [next(last_tasks(member))["options"]["task_id"] for member in header]
            backend._open_chord(group_id, list(map(self._app.AsyncResult, ids)), body, **polling)
        size = 0
        for size, (member, is_last) in enumerate(self._flag_last(header), 1):
            part = next(last_tasks(member))["options"]
            part.update(chord=body, group_id=group_id, group_index=size - 1)
            if size == 1 and backend.stores_chord_parts:
                backend.reopen_chord(group_id)
            if is_last:
                backend.set_chord_size(group_id, size)
            self.start(member, [])
        if not size:
            body.apply_async(([],), **self._local_options)

    def _flag_last(self, members: Iterable[Step]) -> Iterator[tuple[Step, bool]]:
        """Each member, and whether it is the last. A generator is read one task ahead."""
        remaining = iter(members)
        for count, member in enumerate(remaining, 1):
            if not isinstance(members, list):
                self._header.know(count + 1)
                if not self._header.is_done:
                    yield member, False
                    continue
            *others, last = member, *remaining
            yield from ((each, False) for each in others)
            yield last, True

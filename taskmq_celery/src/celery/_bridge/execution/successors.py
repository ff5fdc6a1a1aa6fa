"""``request.chain`` and ``request.callbacks`` of a job in a native workflow.

The store starts a job's successors itself. So that a task can still read and edit them, each job
carries its links and next steps as signatures. The rest of the chain is read from those steps' jobs
on demand. After an edit, the stored successors are removed and the worker publishes the edited
ones.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, Any

import msgspec
from kombu.exceptions import OperationalError

from celery._bridge.results import custom_states
from taskmq import JobState, TaskContext
from taskmq.codec import Payload
from taskmq.jobs.envelope import load
from taskmq_celery.execution.request_state import SUCCESSORS
from taskmq_celery.graph.segments import Segment
from taskmq_celery.graph.signatures import Inherited
from taskmq_celery.message import EDITED, ID, LINKS, NEXT

if TYPE_CHECKING:
    from celery.app.base import Celery

__all__ = ["Successors"]

JOINED_CHAIN = (
    "request.chain can be cleared here but not changed, because a chord or a replaced task waits "
    "for this chain. Use self.replace(), or set taskmq_stepwise=True where the canvas is sent."
)


class Successors:
    """The successors of one running job. ``field`` is ``"chain"`` or ``"callbacks"``."""

    def __init__(self, app: Celery, ctx: TaskContext) -> None:
        self._app, self._ctx = app, ctx
        self._segments: dict[str, list[Segment]] = dict(self._detached)

    @cached_property
    def _detached(self) -> dict[str, list[Segment]]:
        """Successors that an earlier delivery began to remove. They must be published, edited or
        not."""
        document = self._ctx.deliveries > 1 and custom_states.read(
            self._app, custom_states.CANVAS, self._ctx.id
        )
        return msgspec.json.decode(document, type=dict[str, list[Segment]]) if document else {}

    def load(self, field: str) -> list[Any] | None:
        """A fresh copy of the signatures. In a chain the next step comes last, as in Celery."""
        segments = self._read(field)
        found = self._signatures(segments)
        return (found[::-1] if field == "chain" else found) if segments else None

    def remaining(self, request: dict[str, Any]) -> tuple[list[Any], list[Any]]:
        """The chain and the links that a Celery message of this task would carry. They include
        those of a task that it replaces."""
        # Once the task has succeeded, its request has only what the worker has published.
        chain, links = (
            list(request[field] or ())
            if request.get(field) or (field in request and SUCCESSORS in request)
            else self.load(field) or []
            for field in ("chain", "callbacks")
        )
        headers, segments, seen = self._ctx.headers, self._read("chain"), {None}
        while True:
            if ends := [segment.end for segment in segments if segment.end]:
                headers = self._headers_of(ends[-1])
            if headers.get(ID) in seen:
                return chain, links
            seen.add(headers[ID])  # a replacement's last task has the id of the replaced one
            headers = self._headers_of(headers[ID], if_replaced=True)
            inherited = self._signatures(self._follow(headers.get(LINKS)))
            if chain:
                chain[0] = Inherited(links=tuple(inherited)).applied_to(chain[0])
            else:
                links += inherited
            segments = self._follow(headers.get(NEXT))
            chain[:0] = self._signatures(segments)[::-1]

    def upcoming(self) -> Iterator[Any]:
        """The signatures of the links and of the next step, which need no read from the store."""
        for header in filter(None, map(self._ctx.headers.get, (NEXT, LINKS))):
            yield from self._signatures([Segment(*header)])

    @property
    def is_awaited(self) -> bool:
        """Whether a job outside the chain waits for the chain, or for this job in its place."""
        chain = self._read("chain")
        return any(segment.is_awaited for segment in chain) or ID in self._ctx.headers

    def may_have_changed(self, request: dict[str, Any]) -> bool:
        """Whether the task has read or set its successors, or an earlier delivery removed some."""
        return "chain" in request or "callbacks" in request or bool(self._detached)

    def take_over(self, field: str, request: dict[str, Any], *, has_hooks: bool) -> Any:
        """The signatures that the worker has to publish, or ``None``. Removes their jobs.

        Raises ``ValueError`` for an edit that would leave a chord waiting forever.
        """
        if not (field in request or has_hooks or field in self._detached):
            return None
        stored, segments = self.load(field) or None, self._read(field)
        wanted = request.get(field, stored) or None
        is_awaited = any(segment.is_awaited for segment in segments)
        is_same = self._encoded(wanted) == self._encoded(stored) or wanted == stored
        if is_same and field not in self._detached and (is_awaited or not has_hooks):
            return None
        if is_awaited and wanted and stored:
            raise ValueError(JOINED_CHAIN)
        if stored:
            self._remove(field, forget=not is_awaited)
        return wanted

    def forget_removed(self) -> None:
        """Call this once the edited successors are published."""
        if self._detached:
            with suppress(OperationalError):  # it expires
                custom_states.delete(self._app, custom_states.CANVAS, self._ctx.id)

    def _signatures(self, segments: list[Segment]) -> list[Any]:
        return [each for segment in segments for each in segment.decoded(self._ctx.app)]

    def _encoded(self, signatures: Any) -> Payload:
        return self._ctx.app.codecs.encode(signatures, self._ctx.envelope.codec)

    def _read(self, field: str) -> list[Segment]:
        if field not in self._segments:
            header = self._ctx.headers.get(NEXT if field == "chain" else LINKS)
            self._segments[field] = self._follow(header)
        return self._segments[field]

    def _follow(self, header: Any) -> list[Segment]:
        found = []
        while header:
            found.append(segment := Segment(*header))
            header = self._headers_of(segment.end).get(NEXT) if segment.end else None
        return found

    def _headers_of(self, job_id: str, *, if_replaced: bool = False) -> dict[str, Any]:
        (record,) = self._ctx.app.transport.get([job_id])
        if record is None or not record.envelope or (if_replaced and not record.delegated_to):
            return {}
        return load(record.envelope).headers

    def _remove(self, field: str, *, forget: bool) -> None:
        store = self._ctx.app.transport
        self._detached[field] = self._segments[field]
        custom_states.write(
            self._app, custom_states.CANVAS, self._ctx.id, msgspec.json.encode(self._detached)
        )
        jobs = [job for segment in self._segments[field] for job in segment.jobs]
        records = [record for record in store.get(jobs) if record is not None]
        waiting = [record.id for record in records if record.state is JobState.WAITING]
        store.revoke(waiting[::-1], by=EDITED)
        if forget:
            store.forget([*waiting, *(each.id for each in records if each.revoked_by == EDITED)])

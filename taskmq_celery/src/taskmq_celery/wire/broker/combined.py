"""Celery's queues together with the job stores beside them."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

from taskmq.documents import Document, DocumentChange
from taskmq.envelope import Sealed
from taskmq.transport import Enqueued, Listener, Transport
from taskmq_celery.wire.merged import MergedTransport

from .stores import chosen_store, implicit_stores
from .transport import QueueTransport

__all__ = ["BrokerTransport", "job_stores"]


FALLBACK = (
    "taskmq: this workflow cannot travel in Celery messages, so it is stored in {}. Only workers "
    "that can open that store will run it. Use a result backend that supports chords, or set "
    "broker_transport_options={{'state': 'postgresql://…'}}.\n"
)


class BrokerTransport(MergedTransport):
    """A store that the settings choose takes all native jobs. Otherwise the implicit stores are
    drained, and written only for a workflow that messages cannot carry."""

    def __init__(self, app: Any) -> None:
        self.queues = QueueTransport(app)
        self.chosen = chosen_store(app)
        self.implicit = [] if self.chosen else implicit_stores(app, self.queues.admin)
        self._has_warned = False
        if self.chosen:
            super().__init__(self.chosen, [self.queues])
        else:
            super().__init__(self.queues, self.implicit)

    def enqueue(self, sealed: Sequence[Sealed]) -> list[Enqueued]:
        if self.chosen:
            return self.chosen.enqueue(sealed)
        store = next(one for one in self.implicit if one.may_create or one.probe())
        enqueued = store.enqueue(sealed)
        if not self._has_warned:
            self._has_warned = True
            sys.stderr.write(FALLBACK.format(store.name))
        return enqueued

    def listen(
        self, queues: Sequence[str] = (), jobs: Sequence[str] = (), kinds: Sequence[str] = ()
    ) -> Listener:
        if queues:
            return super().listen(queues, jobs, kinds)
        stores = [one for one in self.implicit if one.is_open] or [self.inner]
        return (stores[0] if len(stores) == 1 else super()).listen(queues, jobs, kinds)

    def documents(self, kind: str, names: Sequence[str] | None = None) -> list[Document]:
        return self._document_store().documents(kind, names)

    def write(self, changes: Sequence[DocumentChange]) -> list[bool]:
        return self._document_store().write(changes)

    def _document_store(self) -> Transport:
        return next((one for one in self.implicit if one.has_results and one.probe()), self.inner)


def job_stores(app: Any) -> list[Transport]:
    """The job stores that exist beside an app's broker."""
    transport = BrokerTransport(app)
    stores: list[Transport] = [store for store in transport.implicit if store.probe()]
    transport.queues.close()
    return [transport.chosen] if transport.chosen else stores

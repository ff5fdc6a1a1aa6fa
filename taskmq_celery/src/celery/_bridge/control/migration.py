"""Carry the tasks that are not messages along with a migration from Redis."""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from typing import TYPE_CHECKING, Any, NamedTuple

from kombu.exceptions import EncodeError

from celery._bridge.app.connections import REDIS_TRANSPORTS
from celery._bridge.engine import translated
from taskmq.errors import MessageError, TransportError
from taskmq.records import JobRecord

from .workflow_messages import fits_in_messages, publish_workflow

if TYPE_CHECKING:
    from celery.app.base import Celery
    from taskmq_celery.wire.redis.migration import InboundStore, StoredTasks, Workflow

__all__ = ["JobMigration", "Selection", "job_migration", "restore_placeholders"]

logger = logging.getLogger("celery.contrib.migrate")

INTERVAL = 5.0
"""Seconds between two looks at the store, in a migration that runs forever."""
IN_USE = "workers of the source hold them or can start them: stop those, and migrate again"
ID_IN_USE = "the destination has other tasks with their ids: let a worker of the source run them"
NO_MESSAGE = (
    "they are chords or jobs that Celery messages cannot carry: let a worker of the source finish "
    "them, with TASKMQ_WIRE=celery so that it starts no new ones"
)
OWN_FUNCTION = "they are native jobs, which a custom migrate function cannot handle"


class Selection(NamedTuple):
    """The tasks to migrate."""

    queues: Mapping[str, str]
    """The new name of each queue."""
    tasks: Collection[str]
    """Empty for all."""
    remove: bool
    """Whether to delete them from the source."""

    def includes(self, job: JobRecord) -> bool:
        return job.queue in self.queues and (not self.tasks or job.task in self.tasks)


class JobMigration:
    """Copies the jobs of the source's store: to the ``target`` store, or else as messages through
    ``producer``. With neither, they are only reported."""

    def __init__(
        self,
        app: Celery,
        stored: StoredTasks,
        target: InboundStore | None,
        producer: Any,
        selection: Selection,
    ) -> None:
        self._app, self._stored, self._selection = app, stored, selection
        self._target, self._producer = target, producer
        self._copied: set[str] = set()
        self._due_at = -math.inf
        self.left: dict[str, str] = {}
        """Why tasks and canvases stay in the source, by id."""

    def run_if_due(self, limit: int | None) -> int:
        """Copy up to ``limit`` tasks and canvases, and return their number. An error of a store is
        reported in `left`, so that the messages are still migrated."""
        if time.monotonic() < self._due_at:
            return 0
        reasons, before = set(self.left.values()), len(self._copied)
        self.left = {}
        try:
            self._run(limit)
        except TransportError as error:
            self.left[""] = f"a job store has failed: {error}"
        for reason in set(self.left.values()) - reasons:
            logger.warning("Some tasks are not migrated, because %s", reason)
        self._due_at = time.monotonic() + INTERVAL
        return len(self._copied) - before

    def _run(self, limit: int | None) -> None:
        stored, (queues, _, remove) = self._stored, self._selection
        stored.return_messages(list(queues))
        found = stored.workflows(self._selection.includes)
        new = {name: jobs for name, jobs in found.items() if name not in self._copied}
        self.left = {name: reason for name, jobs in new.items() if (reason := self._obstacle(jobs))}
        names = [name for name in new if name not in self.left][:limit]
        if self._target is not None:
            stored.copy_revocations(self._target)
            stored.copy([new[name] for name in names], self._target, queues, remove=remove)
            self._copied.update(names)
        else:
            for name in names:
                self._publish(name, new[name])

    def _obstacle(self, workflow: Workflow) -> str | None:
        if self._stored.is_in_use(workflow):
            return IN_USE
        if self._target is not None:
            return ID_IN_USE if self._stored.conflicts(workflow, self._target) else None
        if self._producer is None:
            return OWN_FUNCTION
        try:
            fits = fits_in_messages(workflow) and not self._stored.has_steps(workflow)
        except MessageError:
            fits = False
        return None if fits else NO_MESSAGE

    def _publish(self, name: str, workflow: Workflow) -> None:
        queues, _, remove = self._selection
        try:
            publish_workflow(self._app, self._producer, workflow, self._stored.inputs_of, queues)
        except (MessageError, EncodeError) as error:
            self.left[name] = f"they cannot be converted: {error}"
            return
        self._copied.add(name)
        if remove:
            self._stored.remove(workflow)


@contextmanager
def job_migration(
    app: Celery, source: Any, producer: Any, selection: Selection
) -> Iterator[JobMigration | None]:
    """The migration from a kombu connection to the broker of ``producer``, which may be ``None``.

    Yields ``None`` if the source has no job store. Raises `kombu.exceptions.OperationalError`.
    """
    if source.transport_cls not in REDIS_TRANSPORTS:
        yield None
        return
    from taskmq_celery.wire.redis import migration  # needs redis-py

    with ExitStack() as stack:

        def open_store(connection: Any) -> InboundStore | None:
            if connection.transport_cls not in REDIS_TRANSPORTS:
                return None
            with translated():
                store = migration.open_store(app, connection)
            return None if store is None else stack.enter_context(closing(store))

        store = open_store(source)
        migration.recover_claims(app, source)
        if store is None:
            yield None
            return
        target = None if producer is None else open_store(producer.connection)
        yield JobMigration(app, migration.StoredTasks(app, store), target, producer, selection)


def restore_placeholders(app: Celery, connection: Any, queues: Sequence[str]) -> None:
    """Push new placeholders after a kombu consumer has taken them. A failure is logged."""
    from taskmq_celery.wire.redis import migration  # needs redis-py

    try:
        if store := migration.open_store(app, connection):
            with closing(store):
                migration.renew_placeholders(store, queues)
    except TransportError as error:
        logger.warning("Waiting canvas steps no longer count in the queue's length: %s", error)

"""Release held, unstarted jobs when their queue or workflow is paused."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from taskmq.admin.control import paused_workflows
from taskmq.errors import MessageError, TransportError
from taskmq.jobs.envelope import load
from taskmq.pools import Pool
from taskmq.transport import Delivery, Transport
from taskmq.worker.leases.lease_renewal import LeaseKeeper

if TYPE_CHECKING:
    from .batches import BatchCollector

__all__ = ["Pauses"]

logger = logging.getLogger("taskmq.worker")


class Pauses:
    """Recalls the unstarted deliveries of ``pool`` that belong to a paused queue or workflow."""

    def __init__(
        self,
        transport: Transport,
        pool: Pool,
        keeper: LeaseKeeper,
        batches: BatchCollector | None = None,
    ) -> None:
        self._batches = batches
        self._transport = transport
        self._pool = pool
        self._keeper = keeper

    def check(self) -> None:
        """Call it once or twice a second. It makes two reads regardless of the number of jobs, and
        none while no delivery is waiting.
        """
        if not self._pool.unstarted() and not (self._batches and self._batches.has_jobs):
            return
        try:
            queues = {pause.queue for pause in self._transport.paused()}
            workflows = {pause.workflow for pause in paused_workflows(self._transport)}
        except TransportError as error:
            logger.debug("cannot read the paused queues and workflows: %s", error)
            return
        if queues:
            self._keeper.recall_unstarted(lambda delivery: delivery.queue in queues)
        if workflows:
            self._keeper.recall_unstarted(lambda delivery: _workflow_of(delivery) in workflows)


def _workflow_of(delivery: Delivery) -> str | None:
    try:
        return load(delivery.envelope).workflow
    except MessageError:
        return None

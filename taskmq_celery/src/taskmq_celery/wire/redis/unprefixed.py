"""Drain the jobs that an earlier version stored outside an app's ``global_keyprefix``.

That version ignored the prefix. Its store is served beside the prefixed one, until a deployment
without a prefix claims it as its own.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace
from functools import cached_property

from taskmq.clock import SystemClock
from taskmq.errors import TransportError, TransportUnavailable
from taskmq.model.forwarding import ForwardingTransport
from taskmq.transport import (
    Capabilities,
    Exchange,
    Reservation,
    Settlement,
    Transport,
)
from taskmq.transports.redis.inbound import InboundStore
from taskmq.transports.redis.options import Options
from taskmq.transports.redis.transport import RedisTransport
from taskmq_celery.wire.merged import MergedTransport

__all__ = ["Draining", "claim_store"]

logger = logging.getLogger("celery.worker")

META, CLAIMED = "{taskmq}:meta", "claimed"


def claim_store(server: InboundStore) -> None:
    """Mark the unprefixed store as in use. The scripts for messages do that themselves."""
    server.command("HSET", META, CLAIMED, "1")


def _is_unclaimed(server: InboundStore) -> bool:
    try:
        version, claimed = server.command("HMGET", META, "version", CLAIMED)
    except TransportUnavailable:
        raise
    except TransportError:  # an ACL confines this user to its prefix
        return False
    return version is not None and claimed is None


class Draining(ForwardingTransport):
    """Looks for the unprefixed store on first use, so that opening connects to nothing."""

    def __init__(self, own: Transport, server: InboundStore, options: Options) -> None:
        self._own, self._server, self._options = own, server, options

    @cached_property
    def inner(self) -> Transport:  # type: ignore[override]  # set once, like the attribute
        if not _is_unclaimed(self._server):
            return self._own
        return MergedTransport(self._own, [_Unclaimed(self._old, self._server)])

    @cached_property
    def _old(self) -> Transport:
        return RedisTransport(replace(self._options, key_prefix=""), SystemClock())

    @property
    def capabilities(self) -> Capabilities:
        return self._own.capabilities

    def purge_unprefixed(self, queue: str) -> int:
        return 0 if self.inner is self._own else self._old.purge(queue)

    def close(self) -> None:
        vars(self).get("inner", self._own).close()


class _Unclaimed(ForwardingTransport):
    """The unprefixed store, which hands out jobs only while it is unclaimed."""

    def __init__(self, inner: Transport, server: InboundStore) -> None:
        super().__init__(inner)
        self._server = server
        self._has_warned = False

    def exchange(
        self, settlements: Sequence[Settlement] = (), reservation: Reservation | None = None
    ) -> Exchange:
        if reservation is not None and not _is_unclaimed(self._server):
            reservation = None
        answer = self.inner.exchange(settlements, reservation)
        if answer.deliveries and not self._has_warned:
            self._has_warned = True
            logger.warning("Running jobs that an earlier taskmq stored outside global_keyprefix")
        return answer

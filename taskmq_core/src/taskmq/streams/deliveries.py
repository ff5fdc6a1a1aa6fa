"""Present stream entries to the worker as deliveries."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from taskmq.config import Config
from taskmq.envelope import Envelope
from taskmq.model.failures import describe
from taskmq.transport import DeadLetter, Delivery

from .decoding import UndecodableEntry
from .entries import ARGUMENT, TRACE_FIELDS, RawEntry, added_at, json_fields
from .subscription import Subscription

__all__ = ["DeliveryBuilder", "entry_id_of"]

_encode = msgspec.json.Encoder().encode
_tokens = itertools.count(-1, -1)
"""Negative, which tells an entry from the stored job that continues it under the same id."""


def entry_id_of(delivery: Delivery) -> bytes:
    return delivery.job_id.rpartition("@")[2].encode()


class DeliveryBuilder:
    """Builds the deliveries of one subscription. Their job id is ``HANDLER@ENTRY_ID``."""

    def __init__(self, subscription: Subscription, config: Config) -> None:
        self.pattern = subscription.pattern(config)
        self.rejected: list[DeadLetter] = []
        """Entries that cannot run. The caller stores them and empties the list."""
        self._subscription = subscription
        self._policy = subscription.handler.policy

    def build(
        self, entries: Sequence[RawEntry], lease_until: float, *, reclaims: int = 0, yields: int = 0
    ) -> list[Delivery]:
        """Deliveries for entries that were lost ``reclaims`` times before."""
        pattern, stream = self.pattern, self._subscription.stream
        prefix = f"{pattern.task}@"
        has_rules = self._policy.dedup is not None or self._policy.expires is not None
        blank = Delivery(
            job_id="",
            queue=pattern.queue,
            priority=pattern.priority,
            envelope=b"",
            token=0,
            attempt=1,
            deliveries=reclaims + 1,
            reclaims=reclaims,
            yields=yields,
            lease_until=lease_until,
        )
        deliveries = []
        for (raw_id, raw_fields), token in zip(entries, _tokens, strict=False):
            entry_id, fields = raw_id.decode(), json_fields(raw_fields)
            job_id = prefix + entry_id
            stored = {"stream": stream, "id": entry_id, "fields": fields}
            kwargs = Raw(_encode({ARGUMENT: stored}))
            envelope = replace(pattern, id=job_id, kwargs=kwargs, enqueued_at=added_at(entry_id))
            if "traceparent" in fields:
                envelope = replace(envelope, trace=_trace(fields))
            problem = None
            if has_rules and fields:
                envelope, problem = self._with_rules(envelope, stored)
            delivery = replace(blank, job_id=job_id, envelope=_encode(envelope), token=token)
            if problem is None:
                deliveries.append(delivery)
            else:
                self.rejected.append(DeadLetter(delivery, problem.reason, describe(problem)))
        return deliveries

    def _with_rules(
        self, envelope: Envelope, stored: dict[str, Any]
    ) -> tuple[Envelope, UndecodableEntry | None]:
        """Add the expiry and the dedup key, which depend on the entry."""
        if self._policy.expires is not None:
            envelope = replace(envelope, expires_at=envelope.enqueued_at + self._policy.expires)
        if self._policy.dedup is None:
            return envelope, None
        try:
            key = self._subscription.dedup_key(self._policy.dedup, stored)
        except Exception as error:
            return envelope, UndecodableEntry(stored["stream"], stored["id"], error)
        return replace(envelope, dedup=key), None


def _trace(fields: dict[str, Any]) -> dict[str, str]:
    return {name: fields[name] for name in TRACE_FIELDS if type(fields.get(name)) is str}

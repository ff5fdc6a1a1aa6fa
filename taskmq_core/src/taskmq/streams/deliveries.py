"""Present stream entries to the worker as deliveries."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec import Raw
from msgspec.structs import replace

from taskmq.config import Config
from taskmq.jobs.envelope import Envelope, load
from taskmq.jobs.failures import describe
from taskmq.transport import DeadLetter, Delivery

from .decoding import UndecodableEntry
from .entries import ARGUMENT, TRACE_FIELDS, RawEntry, json_fields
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
        self._template = _template(self.pattern, subscription.stream)
        self._policy = subscription.handler.policy

    def build(
        self, entries: Sequence[RawEntry], lease_until: float, *, reclaims: int = 0, yields: int = 0
    ) -> list[Delivery]:
        """Deliveries for entries that were lost ``reclaims`` times before."""
        pattern = self.pattern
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
        template, prefix = self._template, f"{pattern.task}@"
        has_rules = self._policy.dedup is not None or self._policy.expires is not None
        for (raw_id, raw_fields), token in zip(entries, _tokens, strict=False):
            fields = json_fields(raw_fields)
            data = template % (raw_id, raw_id, _encode(fields), raw_id.partition(b"-")[0])
            delivery = replace(blank, job_id=prefix + raw_id.decode(), envelope=data, token=token)
            if "traceparent" in fields or (has_rules and fields):
                deliveries += self._completed(delivery, raw_id.decode(), fields)
            else:
                deliveries.append(delivery)
        return deliveries

    def _completed(
        self, delivery: Delivery, entry_id: str, fields: dict[str, Any]
    ) -> list[Delivery]:
        """The delivery with its trace, expiry and dedup key; nothing if it is rejected."""
        policy, stream = self._policy, self._subscription.stream
        envelope = replace(load(delivery.envelope), trace=_trace(fields))
        if policy.expires is not None:
            added_at = envelope.enqueued_at - self._subscription.server().clock.best_offset()
            envelope = replace(envelope, enqueued_at=added_at, expires_at=added_at + policy.expires)
        if policy.dedup is not None:
            stored = {"stream": stream, "id": entry_id, "fields": fields}
            try:
                key = self._subscription.dedup_key(policy.dedup, stored)
            except Exception as error:
                problem = UndecodableEntry(stream, entry_id, error)
                self.rejected.append(DeadLetter(delivery, problem.reason, describe(problem)))
                return []
            envelope = replace(envelope, dedup=key)
        return [replace(delivery, envelope=_encode(envelope))]


def _template(pattern: Envelope, stream: str) -> bytes:
    """An encoded envelope with ``%b`` for the entry's id (twice), its fields and its time in
    milliseconds. Filling it in is faster than encoding an `Envelope`."""
    slot = Raw(b"\0")  # JSON text never contains this byte
    job_id = Raw(_encode(f"{pattern.task}@")[:-1] + b'\0"')
    entry = {"stream": stream, "id": Raw(b'"\0"'), "fields": slot}
    slots: dict[str, Any] = {
        "id": job_id,
        "kwargs": Raw(_encode({ARGUMENT: entry})),
        "enqueued_at": Raw(b"\0e-3"),
    }
    return _encode(replace(pattern, **slots)).replace(b"%", b"%%").replace(b"\0", b"%b")


def _trace(fields: dict[str, Any]) -> dict[str, str]:
    return {name: fields[name] for name in TRACE_FIELDS if type(fields.get(name)) is str}
